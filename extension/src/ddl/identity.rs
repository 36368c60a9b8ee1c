//! OVERRIDING USER VALUE for views, whose identity columns are serial columns to PostgreSQL (`sql/table/identity.sql`).

use pgrx::{
    pg_guard,
    pg_sys::{self, OverridingKind::OVERRIDING_USER_VALUE},
};

use crate::{
    catalog::real_tables,
    pg::{catalog, node},
};

/// The comment that marks the sequence of an identity column.
const MARK: &str = "Numbers an identity column.";

/// Replaces the values supplied for identity columns with their defaults if the statement has OVERRIDING USER VALUE.
///
/// # Safety
/// `query` is a rewritten Query that the planner may modify.
pub unsafe fn override_user_values(query: *mut pg_sys::Query) {
    // SAFETY: `query` is a Query.
    unsafe {
        if (*query).override_ == OVERRIDING_USER_VALUE
            || (*query).hasModifyingCTE
            || !(*query).mergeActionList.is_null()
        {
            in_statement(query);
        }
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn in_statement(query: *mut pg_sys::Query) {
    // SAFETY: after analysis, each WITH item holds a Query and mergeActionList holds MergeActions.
    unsafe {
        for item in node::members::<pg_sys::CommonTableExpr>((*query).cteList) {
            override_user_values((*item).ctequery.cast());
        }
        if (*query).override_ == OVERRIDING_USER_VALUE {
            in_targets(query, (*query).targetList);
        }
        for action in node::members::<pg_sys::MergeAction>((*query).mergeActionList) {
            if (*action).override_ == OVERRIDING_USER_VALUE {
                in_targets(query, (*action).targetList);
            }
        }
    }
}

unsafe fn in_targets(query: *mut pg_sys::Query, targets: *mut pg_sys::List) {
    // SAFETY: the rewriter has locked the result relation, and numbered the targets by its attributes.
    unsafe {
        let entries = node::members::<pg_sys::RangeTblEntry>((*query).rtable);
        let table = (*entries[(*query).resultRelation as usize - 1]).relid;
        if !real_tables::is_base_table(table) {
            return;
        }
        let relation = pg_sys::table_open(table, pg_sys::NoLock as i32);
        for target in node::members::<pg_sys::TargetEntry>(targets).into_iter().filter(|target| !(**target).resjunk) {
            let default = pg_sys::build_column_default(relation, (*target).resno.into());
            if sequence_of(default).is_none_or(|sequence| !is_identity(sequence)) {
                continue;
            }
            // A DEFAULT in a VALUES list with several rows would use up a second number.
            if let Some(given) = node::cast::<pg_sys::Var>((*target).expr) {
                for row in node::members::<pg_sys::List>((*entries[(*given).varno as usize - 1]).values_lists) {
                    let null = pg_sys::makeNullConst((*given).vartype, (*given).vartypmod, (*given).varcollid);
                    (*(*row).elements.add((*given).varattno as usize - 1)).ptr_value = null.cast();
                }
            }
            (*target).expr = default.cast();
        }
        pg_sys::table_close(relation, pg_sys::NoLock as i32);
    }
}

/// The sequence of a default that is a call of `nextval`.
unsafe fn sequence_of(default: *mut pg_sys::Node) -> Option<pg_sys::Oid> {
    // SAFETY: casts follow tag checks; nextval has one argument, of type regclass.
    unsafe {
        let call = node::cast::<pg_sys::FuncExpr>(pg_sys::strip_implicit_coercions(default))
            .filter(|call| (**call).funcid.to_u32() == pg_sys::F_NEXTVAL)?;
        let argument = node::cast::<pg_sys::Const>(node::members::<pg_sys::Node>((*call).args)[0])?;
        Some(((*argument).constvalue.value() as u32).into())
    }
}

fn is_identity(sequence: pg_sys::Oid) -> bool {
    // SAFETY: a catalog lookup that returns null or a palloc'd string.
    unsafe { catalog::text(pg_sys::GetComment(sequence, pg_sys::RelationRelationId, 0)) == MARK }
}
