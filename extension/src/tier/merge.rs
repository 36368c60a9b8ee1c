//! MERGE on a decoupled table. Each action becomes an UPDATE, DELETE or INSERT, and together they form one statement.
//!
//! PostgreSQL supports MERGE neither on a foreign table nor on a view of one. Parse analysis therefore makes the
//! foreign table the target ([`retarget`]), the rewriter adds defaults as usual, and the planner receives the parts. All
//! parts see the state before the statement. An action applies to the rows of its match kind that no earlier action has
//! taken. As on a heap table, changing a row twice is an error; the parts are marked ([`OtherActions`]) so that the
//! wrapper can detect it.
//!
//! If the MERGE was written on a view of the relation, the rewriter has put the view's condition into the WHERE clause,
//! or for a security barrier into the target's range table entry. Rows that fail it do not exist for any action.

use coldfront_core::sqlstate;
use pgrx::{IntoDatum, pg_guard, pg_sys};

use super::{
    evaluate_once,
    merge_conflict::OtherActions,
    merge_when::When,
    parts::{self, Names, Part, Parts},
    quals,
    view::Side,
};
use crate::{
    error::{Error, Result},
    pg::{
        catalog,
        compat::{self, Match},
        node::{self, Step},
    },
};

/// Makes the foreign table the target. Its view stays in the range table for the privilege check.
///
/// # Safety
/// `query` is an analyzed MERGE on the view of `cold`.
pub unsafe fn retarget(query: *mut pg_sys::Query, cold: &Side) {
    // SAFETY: `query` is a valid MERGE, and the foreign table is locked before its definition is read.
    unsafe {
        pg_sys::LockRelationOid(cold.relation, pg_sys::RowExclusiveLock as i32);
        let view: *mut pg_sys::RangeTblEntry = node::copy(quals::entry(query, (*query).resultRelation));
        let columns: Vec<i16> = (1..=cold.attributes.len() as i16).collect();
        quals::retarget(query, &columns, cold);
        (*query).rtable = pg_sys::lappend((*query).rtable, view.cast());
    }
}

/// Returns the user-visible table name if the query is a MERGE whose target is a cold foreign table.
///
/// # Safety
/// `query` is a valid query tree.
pub unsafe fn target(query: *mut pg_sys::Query) -> Option<String> {
    // SAFETY: `query` is a valid query tree.
    unsafe {
        if (*query).commandType != pg_sys::CmdType::CMD_MERGE || !compat::SUPPORTS_MERGE {
            return None;
        }
        let target = (*quals::entry(query, (*query).resultRelation)).relid;
        let is_cold = catalog::relation_kind(target) == b'f' && catalog::is_cold_schema(target);
        is_cold.then(|| catalog::cold_table(target).relation)
    }
}

pub fn refused(relation: &str, how: &str) -> Error {
    Error::refused(
        sqlstate::FEATURE_NOT_SUPPORTED,
        format!("coldfront: MERGE {how} is not supported on {relation}"),
        "Compute the source rows first, in a top-level WITH query or a temporary table.",
    )
}

/// Splits a MERGE into parts.
///
/// # Safety
/// [`target`] has returned `relation` for `query`.
pub unsafe fn parts(query: *mut pg_sys::Query, relation: &str, names: &mut Names) -> Result<Parts> {
    // SAFETY: `query` is a valid MERGE, and each part is built from its own deep copy.
    unsafe {
        let actions = node::members::<pg_sys::MergeAction>((*query).mergeActionList);
        let condition = compat::merge_condition(query);
        if actions.len() > 1 {
            let conditions =
                actions.iter().map(|action| (**action).qual).chain([condition, (*(*query).jointree).quals]);
            if conditions.into_iter().any(|condition| pg_sys::contain_volatile_functions(condition)) {
                return Err(refused(relation, "with a volatile condition and several actions"));
            }
        }
        let mut parts = match actions.len() {
            1 => Vec::new(),
            _ => evaluate_once::hoist_from_items(query, names, &|what, remedy| {
                let message = format!("coldfront: in a MERGE on {relation}, {what}");
                Error::refused(sqlstate::FEATURE_NOT_SUPPORTED, message, remedy)
            })?,
        };
        for change in changes(query) {
            change.when.apply(change.query);
            parts.push(Part::result(names.make(change.label), parts::detached(change.query)));
        }
        if !parts.iter().any(|part| part.returned.is_some()) {
            // If all actions are DO NOTHING, a part is still needed to report zero rows.
            let nothing: *mut pg_sys::MergeAction = node::make(pg_sys::NodeTag::T_MergeAction);
            (*nothing).commandType = pg_sys::CmdType::CMD_DELETE;
            let part = part(query, nothing, condition);
            quals::restrict(part, pg_sys::makeBoolConst(false, false));
            parts.push(Part::result(names.make("nothing"), parts::detached(part)));
        }
        Ok(parts)
    }
}

/// An action as a statement of its own.
pub struct Change {
    pub label: &'static str,
    pub query: *mut pg_sys::Query,
    /// The conditions that the query still lacks.
    pub when: When,
}

/// Returns a statement for each action, excluding the rows that an earlier action of the same match kind takes.
///
/// # Safety
/// `query` is a valid MERGE. If it has several actions, none of its conditions is volatile.
pub unsafe fn changes(query: *mut pg_sys::Query) -> Vec<Change> {
    // SAFETY: `query` is a valid MERGE, and each part is built from its own deep copy.
    unsafe {
        let condition = compat::merge_condition(query);
        let mut taken: Vec<(Match, *mut pg_sys::Node)> = Vec::new();
        let mut changes = Vec::new();
        for action in node::members::<pg_sys::MergeAction>((*query).mergeActionList) {
            let kind = compat::merge_match(action);
            if (*action).commandType != pg_sys::CmdType::CMD_NOTHING {
                let part = part(query, action, condition);
                let mut when = When::default();
                for (_, earlier) in taken.iter().filter(|(other, _)| *other == kind) {
                    when.require(part, quals::is_not_true(*earlier));
                }
                when.require(part, (*action).qual);
                changes.push(Change { label: label(action), query: part, when });
            }
            if !(*action).qual.is_null() {
                taken.push((kind, (*action).qual));
            }
        }
        changes
    }
}

unsafe fn label(action: *mut pg_sys::MergeAction) -> &'static str {
    // SAFETY: `action` is a valid MergeAction.
    match unsafe { (*action).commandType } {
        pg_sys::CmdType::CMD_INSERT => "insert",
        pg_sys::CmdType::CMD_UPDATE => "update",
        _ => "delete",
    }
}

/// Builds the statement that applies one action to all rows of its match kind.
unsafe fn part(
    query: *mut pg_sys::Query,
    action: *mut pg_sys::MergeAction,
    condition: *mut pg_sys::Node,
) -> *mut pg_sys::Query {
    // SAFETY: only a copy is modified, and the join tree of a MERGE has exactly one item, its source.
    unsafe {
        let out: *mut pg_sys::Query = node::copy(query);
        let target = (*out).resultRelation;
        let source = node::members::<pg_sys::Node>((*(*out).jointree).fromlist);
        (*out).commandType = (*action).commandType;
        OtherActions::mark(out, query);
        compat::forget_merge(out);
        (*out).targetList = node::copy((*action).targetList);
        (*out).override_ = (*action).override_;
        let kind = compat::merge_match(action);
        let (from, matched) = match kind {
            Match::Both => (vec![node::table_ref(target).cast(), source[0]], node::copy(condition)),
            Match::TargetOnly => {
                (vec![node::table_ref(target).cast()], is_absent(out, source_side(query, condition, target)))
            }
            Match::SourceOnly => (vec![source[0]], is_absent(out, target_side(query, condition, target))),
        };
        (*out).jointree = pg_sys::makeFromExpr(node::list(from), matched);
        if kind != Match::SourceOnly {
            (*(*out).jointree).quals = pg_sys::make_and_qual(node::copy((*(*query).jointree).quals), matched);
        }
        let mut context = Returning {
            action: label(action).to_ascii_uppercase(),
            target_only: (kind == Match::TargetOnly).then_some(target),
            depth: 0,
        };
        (*out).returningList = returned((*out).returningList.cast(), (&raw mut context).cast()).cast();
        if (*action).commandType == pg_sys::CmdType::CMD_INSERT && !(*out).returningList.is_null() {
            // Unlike in an ordinary INSERT, RETURNING may refer to the source. The executor can then find the new row
            // only if the subplan's top node does not project, so add a LIMIT.
            let all = pg_sys::Datum::from(i64::MAX);
            (*out).limitCount = pg_sys::makeConst(pg_sys::INT8OID, -1, pg_sys::InvalidOid, 8, all, false, true).cast();
        }
        let permissions = pg_sys::getRTEPermissionInfo((*out).rteperminfos, quals::entry(out, target));
        (*permissions).updatedCols = std::ptr::null_mut();
        if (*action).commandType == pg_sys::CmdType::CMD_UPDATE {
            for assigned in
                node::members::<pg_sys::TargetEntry>((*out).targetList).into_iter().filter(|t| !(**t).resjunk)
            {
                let column = i32::from((*assigned).resno) - pg_sys::FirstLowInvalidHeapAttributeNumber;
                (*permissions).updatedCols = pg_sys::bms_add_member((*permissions).updatedCols, column);
            }
        }
        out
    }
}

/// `NOT EXISTS (rows)`
///
/// # Safety
/// `rows` is a SELECT whose references count their levels from a subquery of `query`.
pub unsafe fn is_absent(query: *mut pg_sys::Query, rows: *mut pg_sys::Query) -> *mut pg_sys::Node {
    // SAFETY: the inputs are valid nodes, and each new node is allocated with the tag of its type.
    unsafe {
        let link: *mut pg_sys::SubLink = node::make(pg_sys::NodeTag::T_SubLink);
        (*link).subLinkType = pg_sys::SubLinkType::EXISTS_SUBLINK;
        (*link).subselect = rows.cast();
        (*link).location = -1;
        (*query).hasSubLinks = true;
        pg_sys::makeBoolExpr(pg_sys::BoolExprType::NOT_EXPR, node::list([link]), -1).cast()
    }
}

/// Builds `SELECT FROM source WHERE condition`, correlated with the target row.
unsafe fn source_side(query: *mut pg_sys::Query, condition: *mut pg_sys::Node, target: i32) -> *mut pg_sys::Query {
    // SAFETY: `query` is valid, and only a deep copy of it is modified.
    unsafe {
        let out: *mut pg_sys::Query = select(query, node::copy((*query).jointree), condition);
        (*out).rtable = node::copy((*query).rtable);
        (*out).rteperminfos = node::copy((*query).rteperminfos);
        quals::lift_cte_references(out);
        move_up((*(*out).jointree).quals, |var| var.varno == target);
        out
    }
}

/// Builds `SELECT FROM target WHERE condition`, correlated with the source row.
unsafe fn target_side(query: *mut pg_sys::Query, condition: *mut pg_sys::Node, target: i32) -> *mut pg_sys::Query {
    // SAFETY: the input trees are valid, and each new query is built from its own deep copy.
    unsafe {
        let from = pg_sys::makeFromExpr(node::list([node::table_ref(1)]), std::ptr::null_mut());
        let out = select(query, from, pg_sys::make_and_qual((*(*query).jointree).quals, condition));
        let entry: *mut pg_sys::RangeTblEntry = node::copy(quals::entry(query, target));
        let permissions = node::copy(pg_sys::getRTEPermissionInfo((*query).rteperminfos, entry));
        (*permissions).requiredPerms = pg_sys::AclMode::from(pg_sys::ACL_SELECT);
        (*entry).perminfoindex = 1;
        pg_sys::ChangeVarNodes((*entry).securityQuals.cast(), target, 1, 0);
        (*out).rtable = node::list([entry]);
        (*out).rteperminfos = node::list([permissions]);
        quals::lift_cte_references(out);
        let condition = (*(*out).jointree).quals;
        move_up(condition, |var| var.varno != target);
        pg_sys::ChangeVarNodes(condition, target, 1, 0);
        out
    }
}

unsafe fn select(
    query: *mut pg_sys::Query,
    from: *mut pg_sys::FromExpr,
    condition: *mut pg_sys::Node,
) -> *mut pg_sys::Query {
    // SAFETY: the input trees are valid, and the new nodes refer to copies of the conditions.
    unsafe {
        let out: *mut pg_sys::Query = node::make(pg_sys::NodeTag::T_Query);
        (*out).commandType = pg_sys::CmdType::CMD_SELECT;
        (*out).targetList = node::list([parts::constant_one()]);
        (*from).quals = node::copy(condition);
        (*out).jointree = from;
        (*out).hasSubLinks = (*query).hasSubLinks;
        out
    }
}

/// Turns the selected columns into references to the enclosing query.
unsafe fn move_up(condition: *mut pg_sys::Node, is_outer: impl Fn(&pg_sys::Var) -> bool) {
    // SAFETY: the tag is checked before the cast; nodes of our own copy are changed in place.
    unsafe {
        node::walk(condition, &mut |found, queries| {
            if let Some(var) = node::cast::<pg_sys::Var, _>(found, pg_sys::NodeTag::T_Var)
                && (*var).varlevelsup == queries
                && is_outer(&*var)
            {
                (*var).varlevelsup += 1;
            }
            Step::Into
        });
    }
}

struct Returning {
    /// The result of `merge_action()`.
    action: String,
    /// The target's range table index, if the action has no source row.
    target_only: Option<i32>,
    depth: u32,
}

/// Specializes the RETURNING list for one action.
#[pg_guard]
unsafe extern "C-unwind" fn returned(found: *mut pg_sys::Node, context: *mut std::ffi::c_void) -> *mut pg_sys::Node {
    // SAFETY: tags are checked before the casts; the context is the Returning of this walk.
    unsafe {
        if found.is_null() {
            return found;
        }
        let state = &mut *context.cast::<Returning>();
        if compat::is_merge_action(found) {
            let text = state.action.as_str().into_datum().unwrap_or(pg_sys::Datum::null());
            return pg_sys::makeConst(pg_sys::TEXTOID, -1, pg_sys::DEFAULT_COLLATION_OID, -1, text, false, false)
                .cast();
        }
        if let Some(var) = node::cast::<pg_sys::Var, _>(found, pg_sys::NodeTag::T_Var)
            && (*var).varlevelsup == state.depth
            && state.target_only.is_some_and(|target| (*var).varno != target)
        {
            return pg_sys::makeNullConst((*var).vartype, (*var).vartypmod, (*var).varcollid).cast();
        }
        if let Some(query) = node::cast::<pg_sys::Query, _>(found, pg_sys::NodeTag::T_Query) {
            state.depth += 1;
            let out = pg_sys::query_tree_mutator_impl(query, Some(returned), context, 0);
            (*context.cast::<Returning>()).depth -= 1;
            return out.cast();
        }
        pg_sys::expression_tree_mutator_impl(found, Some(returned), context)
    }
}
