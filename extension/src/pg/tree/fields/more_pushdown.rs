//! Further fields.

use pgrx::pg_sys::{self, Oid};

use crate::pg::{
    node_tags::{Tagged, tagged},
    tree::{
        field::{Field, accessors},
        handle::Tree,
        list::{List, Set},
    },
};
use pg_sys::NodeTag;

tagged! {
    FunctionScan: T_FunctionScan,
    MergeAppend: T_MergeAppend,
    PartitionSpec: T_PartitionSpec,
    SubqueryScan: T_SubqueryScan,
}

accessors! {
    Append {
        appendplans: List<'a, pg_sys::Plan>,
    }

    Const {
        constlen: i32,
        constbyval: bool,
    }

    CustomScan {
        custom_exprs: List<'a>,
        custom_private: List<'a>,
    }

    FunctionScan {
        functions: List<'a, pg_sys::RangeTblFunction>,
    }

    MergeAppend {
        mergeplans: List<'a, pg_sys::Plan>,
    }

    Plan {
        parallel_aware: bool,
        extParam as ext_param: Set<'a>,
    }

    PlanInvalItem {
        cacheId as cache_id: i32,
        hashValue as hash_value: u32,
    }

    PlannerInfo {
        init_plans: List<'a, pg_sys::SubPlan>,
        processed_tlist: List<'a, pg_sys::TargetEntry>,
        append_rel_list: List<'a>,
    }

    ScalarArrayOpExpr {
        opfuncid: Oid,
    }

    SubqueryScan {
        subplan: Tree<'a, pg_sys::Plan>,
    }

    SupportRequestSimplify {
        fcall: Tree<'a, pg_sys::FuncExpr>,
    }
}

impl<'a> List<'a> {
    /// Replaces an element of a list of expressions in place. Panics unless the new one has the same type.
    pub fn replace_expression(self, position: usize, new: Tree<'a>) {
        assert_eq!(self.at(position).type_oid(), new.type_oid(), "an expression keeps its type");
        // SAFETY: the position and the type have just been checked.
        unsafe { (*(*self.as_ptr()).elements.add(position)).ptr_value = new.as_ptr().cast() };
    }
}
