//! Helpers that edit the target, the conditions and the WITH references of a query tree.

use pgrx::pg_sys;

use super::view::Side;
use crate::pg::{catalog, compat, node};

/// The offset of attribute numbers in column bitmaps.
const FIRST: i32 = pg_sys::FirstLowInvalidHeapAttributeNumber;

/// Returns the range table entry with a one-based index.
///
/// # Safety
/// `query` is a Query and `index` is in its range table.
pub unsafe fn entry(query: *mut pg_sys::Query, index: i32) -> *mut pg_sys::RangeTblEntry {
    // SAFETY: `query` is valid, and `index` is within its range table.
    unsafe { pg_sys::list_nth((*query).rtable, index - 1).cast() }
}

/// Makes `side` the target. `from` lists the corresponding attributes of the old target. The old permission entry is
/// kept for the entries that still refer to it, and the new one requires the same privileges of the view's owner.
///
/// # Safety
/// `query` changes data.
pub unsafe fn retarget(query: *mut pg_sys::Query, from: &[i16], side: &Side) {
    // SAFETY: `query` is valid, and the map has an entry for each attribute of the old target.
    unsafe {
        let varno = (*query).resultRelation;
        let size = from.iter().copied().max().unwrap_or(0);
        let map = pg_sys::make_attrmap(i32::from(size));
        for (old, new) in from.iter().zip(&side.attributes) {
            *(*map).attnums.add(*old as usize - 1) = *new;
        }
        let target = entry(query, varno);
        let permissions = *pg_sys::getRTEPermissionInfo((*query).rteperminfos, target);
        let mut whole_row = false;
        let row_type = pg_sys::get_rel_type_id(side.relation);
        // This maps the Vars. The `resno` of each assignment is an attribute number too, and is mapped below.
        let mapped: *mut pg_sys::Query =
            pg_sys::map_variable_attnos(query.cast(), varno, 0, map, row_type, &raw mut whole_row).cast();
        *query = *mapped;
        let number = |old: i16| *(*map).attnums.add(old as usize - 1);
        let mut assignments = vec![(*query).targetList];
        assignments
            .extend(node::members::<pg_sys::MergeAction>((*query).mergeActionList).iter().map(|a| (**a).targetList));
        if (*query).commandType != pg_sys::CmdType::CMD_DELETE {
            for assigned in assignments.into_iter().flat_map(|list| node::members::<pg_sys::TargetEntry>(list)) {
                if !(*assigned).resjunk {
                    (*assigned).resno = number((*assigned).resno);
                }
            }
        }
        let columns = |old: *mut pg_sys::Bitmapset| {
            let mut out = std::ptr::null_mut();
            let mut member = pg_sys::bms_next_member(old, -1);
            while member >= 0 {
                let attribute = (member + FIRST) as i16;
                let new = if attribute > 0 { number(attribute) } else { attribute };
                out = pg_sys::bms_add_member(out, i32::from(new) - FIRST);
                member = pg_sys::bms_next_member(old, member);
            }
            out
        };
        let target = entry(query, varno);
        let owner = catalog::owner((*target).relid);
        (*target).relid = side.relation;
        (*target).relkind = catalog::relation_kind(side.relation) as std::ffi::c_char;
        (*target).inh = (*target).relkind as u8 == b'p';
        (*target).perminfoindex = 0;
        (*(*target).eref).colnames = attribute_names(side.relation);
        let info = pg_sys::addRTEPermissionInfo(&raw mut (*query).rteperminfos, target);
        (*info).checkAsUser = owner;
        (*info).requiredPerms = permissions.requiredPerms;
        (*info).insertedCols = columns(permissions.insertedCols);
        (*info).updatedCols = columns(permissions.updatedCols);
        if whole_row && (*target).relkind as u8 == b'f' {
            expand_whole_rows(query);
        }
    }
}

/// Replaces whole-row references to the target by `ROW(…)`, as the rewriter does for a view. The planner adds a
/// whole-row Var of type `record` for a foreign target, and confuses it with one of the table's row type above a join.
/// RETURNING does not read the join's row and stays as it is.
unsafe fn expand_whole_rows(query: *mut pg_sys::Query) {
    // SAFETY: the callback's argument is the target's entry, which the mutator copies and does not free.
    unsafe {
        let (varno, returning) = ((*query).resultRelation, (*query).returningList);
        let (target, sublinks) = (entry(query, varno).cast(), std::ptr::null_mut());
        let expanded = pg_sys::replace_rte_variables(query.cast(), varno, 0, Some(expand_var), target, sublinks);
        *query = *expanded.cast::<pg_sys::Query>();
        (*query).returningList = returning;
    }
}

#[pgrx::pg_guard]
unsafe extern "C-unwind" fn expand_var(
    var: *mut pg_sys::Var,
    context: *mut pg_sys::replace_rte_variables_context,
) -> *mut pg_sys::Node {
    // SAFETY: the argument is the entry that the Var refers to. Its expansion includes dropped columns, as a row type
    // requires.
    unsafe {
        if (*var).varattno != 0 {
            return node::copy(var).cast();
        }
        let row: *mut pg_sys::RowExpr = node::make(pg_sys::NodeTag::T_RowExpr);
        (*row).args = compat::expand((*context).callback_arg.cast(), (*var).varno).1;
        (*row).row_typeid = (*var).vartype;
        (*row).row_format = pg_sys::CoercionForm::COERCE_IMPLICIT_CAST;
        (*row).location = (*var).location;
        pg_sys::IncrementVarSublevelsUp(row.cast(), (*var).varlevelsup as i32, 0);
        row.cast()
    }
}

/// Names of all attributes, empty for dropped ones, as a range table entry lists them.
///
/// # Safety
/// The relation is locked.
pub unsafe fn attribute_names(relation: pg_sys::Oid) -> *mut pg_sys::List {
    // SAFETY: the relation is open while its descriptor is read.
    unsafe {
        let opened = pg_sys::RelationIdGetRelation(relation);
        let descriptor = (*opened).rd_att;
        let names = (0..(*descriptor).natts).map(|i| {
            let attribute = crate::pg::compat::attribute(descriptor, i);
            let name = if (*attribute).attisdropped {
                String::new()
            } else {
                catalog::text((*attribute).attname.data.as_ptr())
            };
            pg_sys::makeString(node::c_string(&name))
        });
        let list = node::list(names);
        pg_sys::RelationClose(opened);
        list
    }
}

/// Adds a condition to the WHERE clause.
///
/// # Safety
/// `query` has a jointree.
pub unsafe fn restrict(query: *mut pg_sys::Query, condition: *mut pg_sys::Node) {
    // SAFETY: `query` is valid and has a join tree.
    unsafe {
        (*(*query).jointree).quals = pg_sys::make_and_qual((*(*query).jointree).quals, condition);
    }
}

/// Returns the tier's cutoff condition applied to `key`, which is any expression of the key's type.
pub fn condition_on(side: &Side, key: *mut pg_sys::Node) -> *mut pg_sys::Node {
    // SAFETY: the condition has two operands.
    unsafe {
        let out: *mut pg_sys::OpExpr = node::copy(side.condition);
        let cutoff = node::members::<pg_sys::Node>((*out).args)[1];
        (*out).args = node::list([key, cutoff]);
        out.cast()
    }
}

/// `condition IS NOT TRUE`
pub fn is_not_true(condition: *mut pg_sys::Node) -> *mut pg_sys::Node {
    // SAFETY: only the new node is written to.
    unsafe {
        let test: *mut pg_sys::BooleanTest = node::make(pg_sys::NodeTag::T_BooleanTest);
        (*test).arg = condition.cast();
        (*test).booltesttype = pg_sys::BoolTestType::IS_NOT_TRUE;
        (*test).location = -1;
        test.cast()
    }
}

/// Like [`and_then`], but `first` may be null.
pub fn guarded(first: *mut pg_sys::Node, second: *mut pg_sys::Node) -> *mut pg_sys::Node {
    if first.is_null() { second } else { and_then(first, second) }
}

/// `CASE WHEN first THEN second ELSE false END`
pub fn and_then(first: *mut pg_sys::Node, second: *mut pg_sys::Node) -> *mut pg_sys::Node {
    // SAFETY: only new nodes are written to.
    unsafe {
        let when: *mut pg_sys::CaseWhen = node::make(pg_sys::NodeTag::T_CaseWhen);
        (*when).expr = first.cast();
        (*when).result = second.cast();
        (*when).location = -1;
        let case: *mut pg_sys::CaseExpr = node::make(pg_sys::NodeTag::T_CaseExpr);
        (*case).casetype = pg_sys::BOOLOID;
        (*case).args = node::list([when]);
        (*case).defresult = pg_sys::makeBoolConst(false, false).cast();
        (*case).location = -1;
        case.cast()
    }
}

struct Lift {
    depth: pg_sys::Index,
}

/// Adjusts the references to the WITH clause of `query`, which is moving up one query level.
///
/// # Safety
/// `query` is a Query.
pub unsafe fn lift_cte_references(query: *mut pg_sys::Query) {
    let mut lift = Lift { depth: 0 };
    // SAFETY: the walker changes range table entries in place, which walking allows.
    unsafe {
        pg_sys::query_tree_walker_impl(
            query,
            Some(lift_walker),
            (&raw mut lift).cast(),
            pg_sys::QTW_EXAMINE_RTES_BEFORE as i32,
        );
    }
}

#[pgrx::pg_guard]
unsafe extern "C-unwind" fn lift_walker(found: *mut pg_sys::Node, context: *mut std::ffi::c_void) -> bool {
    // SAFETY: tags are checked before the casts; the context is the Lift of this walk.
    unsafe {
        if found.is_null() {
            return false;
        }
        let lift = context.cast::<Lift>();
        if let Some(entry) = node::cast::<pg_sys::RangeTblEntry, _>(found, pg_sys::NodeTag::T_RangeTblEntry) {
            if (*entry).rtekind == pg_sys::RTEKind::RTE_CTE && (*entry).ctelevelsup == (*lift).depth {
                (*entry).ctelevelsup += 1;
            }
            return false;
        }
        if let Some(query) = node::cast::<pg_sys::Query, _>(found, pg_sys::NodeTag::T_Query) {
            (*lift).depth += 1;
            pg_sys::query_tree_walker_impl(query, Some(lift_walker), context, pg_sys::QTW_EXAMINE_RTES_BEFORE as i32);
            (*lift).depth -= 1;
            return false;
        }
        pg_sys::expression_tree_walker_impl(found, Some(lift_walker), context)
    }
}
