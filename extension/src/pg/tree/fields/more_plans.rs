//! Further fields.

use pgrx::pg_sys::{self, NodeTag};

use crate::pg::{
    node_tags::{Tagged, tagged},
    tree::{
        field::{Field, accessors},
        handle::{Tree, or_null},
        list::List,
    },
};

tagged! {
    MinMaxAggInfo: T_MinMaxAggInfo,
    PlanRowMark: T_PlanRowMark,
    PlannerParamItem: T_PlannerParamItem,
    SpecialJoinInfo: T_SpecialJoinInfo,
    StatisticExtInfo: T_StatisticExtInfo,
}

accessors! {
    CurrentOfExpr {
        cvarno: u32,
    }

    Limit {
        limitOffset as limit_offset: Option<Tree<'a>>,
        limitCount as limit_count: Option<Tree<'a>>,
    }

    RowMarkClause {
        rti: u32,
    }

    SubPlan {
        parParam as par_param: List<'a, i32>,
        args: List<'a>,
    }
}

impl<'a> Tree<'a, pg_sys::Query> {
    /// Replaces the WHERE clause of a query that has not been planned. Panics for a utility statement.
    pub fn set_where_clause(self, condition: Option<Tree<'a>>) {
        let from = self.jointree().expect("the query has a join tree");
        // SAFETY: the condition is null or valid, and any datum can be read as a boolean.
        unsafe { (*from.as_ptr()).quals = or_null(condition) };
    }
}
