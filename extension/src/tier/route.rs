//! Decides during planning whether a statement on a tiered table affects the hot table, the cold table or both.

use pgrx::{is_a, pg_guard, pg_sys};

use super::{
    bounds::{self, Bound},
    merge, merge_tiers, partitions,
    parts::{self, Names, Parts},
    quals, reads, split,
    values::Values,
    view::Tiered,
};
use crate::{
    error::{Error, OrRaise, Result},
    gucs,
    pg::{catalog, node, xact},
};

/// A cost penalty that makes the plan cache prefer custom plans. With `coldfront.allow_mixed_writes` off, each
/// execution must be accepted or rejected according to its own parameter values.
const GENERIC_PLAN_PENALTY: f64 = 1e20;

/// A statement after its reads and writes of tiered tables have been routed to the tiers.
#[derive(Clone, Copy)]
pub struct Routed {
    /// The statement to plan.
    pub query: *mut pg_sys::Query,
    /// The user's statement, if `query` replaces it with several parts.
    original: Option<*mut pg_sys::Query>,
    /// The routing depends on parameters whose values are not known yet.
    is_undecided: bool,
}

impl Routed {
    /// Routes a statement. One that involves no tiered table stays as it is.
    ///
    /// # Safety
    /// The arguments are those of the planner, which may modify `query`.
    pub unsafe fn new(query: *mut pg_sys::Query, params: pg_sys::ParamListInfo) -> Self {
        let mut routed = Self { query, original: None, is_undecided: false };
        // SAFETY: `query` is a rewritten Query that the planner owns.
        unsafe {
            if may_be_tiered(query) {
                let replacement = prepare(query, params, &raw mut routed.is_undecided);
                if !replacement.is_null() {
                    routed.query = replacement;
                    routed.original = Some(query);
                }
            }
        }
        routed
    }

    /// Makes the plan look like that of the user's statement, and keeps an undecided plan from being reused.
    ///
    /// # Safety
    /// `planned` is the plan of `self.query`.
    pub unsafe fn finish(self, planned: *mut pg_sys::PlannedStmt) {
        // SAFETY: the plan and the original query live in the planner's memory context.
        unsafe {
            if let Some(query) = self.original {
                // The parts count the affected rows. To the rest of the server, the plan must look like the user's
                // command.
                (*planned).commandType = (*query).commandType;
                (*planned).hasReturning = !(*query).returningList.is_null();
            }
            if self.is_undecided {
                (*(*planned).planTree).total_cost += GENERIC_PLAN_PENALTY;
            }
        }
    }
}

/// Whether a statement might involve a tiered table. A tiered target leaves its view in the range table, unreferenced.
unsafe fn may_be_tiered(query: *mut pg_sys::Query) -> bool {
    // SAFETY: `query` is a valid query tree.
    unsafe {
        if (*query).hasModifyingCTE || !(*query).rowMarks.is_null() {
            return true;
        }
        ((*query).resultRelation != 0 && !(*query).rtable.is_null() && has_view((*query).rtable))
            || reads::may_read(query)
    }
}

/// Whether a range table contains an unexpanded view.
///
/// # Safety
/// `range_table` is a non-empty list of range table entries.
pub unsafe fn has_view(range_table: *mut pg_sys::List) -> bool {
    // SAFETY: `range_table` is a non-empty list of range table entries.
    unsafe {
        (0..(*range_table).length).any(|i| is_view(pg_sys::list_nth(range_table, i).cast::<pg_sys::RangeTblEntry>()))
    }
}

/// Whether an entry is a view that was not expanded.
///
/// # Safety
/// `entry` is a valid range table entry.
pub unsafe fn is_view(entry: *mut pg_sys::RangeTblEntry) -> bool {
    // SAFETY: `entry` is a valid range table entry.
    unsafe { (*entry).rtekind == pg_sys::RTEKind::RTE_RELATION && (*entry).relkind as u8 == b'v' }
}

/// Returns a replacement statement, or null to plan `query`, which may have been modified.
#[pg_guard]
unsafe extern "C-unwind" fn prepare(
    query: *mut pg_sys::Query,
    params: pg_sys::ParamListInfo,
    undecided: *mut bool,
) -> *mut pg_sys::Query {
    if !xact::can_use_engine() {
        return std::ptr::null_mut();
    }
    // SAFETY: the planner owns the tree.
    unsafe {
        let values = Values::new(params);
        prepare_with_clause(query, &values).or_raise();
        reads::optimize(query, &values);
        let parts = match merge::target(query) {
            Some(relation) => Some(merge::parts(query, &relation, &mut Names::new(query, relation.clone())).or_raise()),
            None => tiered_target(query).and_then(|tiered| {
                let mut names = Names::new(query, tiered.name());
                route(query, &tiered, &values, &mut names).or_raise()
            }),
        };
        *undecided = values.undecided.get();
        parts.map_or(std::ptr::null_mut(), |parts| parts::assemble(query, &parts))
    }
}

/// Routes the data-modifying WITH queries. One that affects both tiers is replaced by several.
unsafe fn prepare_with_clause(query: *mut pg_sys::Query, values: &Values) -> Result<()> {
    // SAFETY: the tree is valid. Each cast follows a check of the node tag.
    unsafe {
        for cte in node::members::<pg_sys::CommonTableExpr>((*query).cteList) {
            let Some(inner) = node::cast::<pg_sys::Query, _>((*cte).ctequery, pg_sys::NodeTag::T_Query) else {
                continue;
            };
            if let Some(relation) = merge::target(inner) {
                if !(*inner).cteList.is_null() {
                    return Err(merge::refused(&relation, "with a WITH clause inside a WITH clause"));
                }
                let mut names = Names::new(query, catalog::text((*cte).ctename));
                parts::entry(query, cte, &merge::parts(inner, &relation, &mut names)?);
                continue;
            }
            let Some(tiered) = tiered_target(inner) else { continue };
            if !(*inner).cteList.is_null() {
                return Err(tiered.refused(
                    "a WITH clause inside a data-modifying WITH query is not supported",
                    "Move the inner WITH clause to the top of the statement.",
                ));
            }
            let mut names = Names::new(query, catalog::text((*cte).ctename));
            if let Some(parts) = route(inner, &tiered, values, &mut names)? {
                parts::entry(query, cte, &parts);
            }
        }
    }
    Ok(())
}

/// Whether the range table contains the unexpanded view of a tiered table.
pub fn names_tiered_view(query: *mut pg_sys::Query) -> bool {
    // SAFETY: `query` is a valid query tree from the planner.
    unsafe {
        node::members::<pg_sys::RangeTblEntry>((*query).rtable)
            .into_iter()
            .any(|entry| is_view(entry) && Tiered::of_view((*entry).relid).is_some())
    }
}

/// Whether an INSERT is a part that receives only the rows that are routed to its tier at run time.
pub fn is_routed_insert(query: *mut pg_sys::Query) -> bool {
    // SAFETY: `query` is a valid query tree from the planner.
    unsafe {
        node::members::<pg_sys::RangeTblEntry>((*query).rtable)
            .into_iter()
            .any(|entry| is_view(entry) && (*entry).perminfoindex == 0)
    }
}

/// Marks an INSERT for [`is_routed_insert`] by adding the view without a permission entry. `query` is the user's
/// statement.
///
/// # Safety
/// The statement has a tiered target.
pub unsafe fn mark_routed_insert(part: *mut pg_sys::Query, query: *mut pg_sys::Query) {
    // SAFETY: a copy is changed; nothing refers to the new entry.
    unsafe {
        let view: *mut pg_sys::RangeTblEntry = node::copy(tiered_view(query));
        (*view).perminfoindex = 0;
        (*part).rtable = pg_sys::lappend((*part).rtable, view.cast());
    }
}

/// The entry of the tiered view that a statement was written on.
///
/// # Safety
/// The statement has a tiered target.
pub unsafe fn tiered_view(query: *mut pg_sys::Query) -> *mut pg_sys::RangeTblEntry {
    // SAFETY: `query` is a valid query tree.
    unsafe {
        node::members::<pg_sys::RangeTblEntry>((*query).rtable)
            .into_iter()
            .find(|entry| is_view(*entry) && Tiered::of_view((**entry).relid).is_some())
            .expect("analysis left the view in the range table")
    }
}

/// The tiered relation that the statement writes to.
unsafe fn tiered_target(query: *mut pg_sys::Query) -> Option<Tiered> {
    // SAFETY: `query` is a valid query tree.
    unsafe {
        if (*query).resultRelation == 0 || (*query).commandType == pg_sys::CmdType::CMD_SELECT {
            return None;
        }
        let target = (*quals::entry(query, (*query).resultRelation)).relid;
        node::members::<pg_sys::RangeTblEntry>((*query).rtable)
            .into_iter()
            .filter(|entry| is_view(*entry))
            .filter_map(|entry| Tiered::of_view((*entry).relid))
            .find(|tiered| tiered.hot.relation == target)
    }
}

/// Routes a statement to its only tier, or splits it into parts.
unsafe fn route(
    query: *mut pg_sys::Query,
    tiered: &Tiered,
    values: &Values,
    names: &mut Names,
) -> Result<Option<Parts>> {
    // SAFETY: `query` is a valid query tree that the planner owns.
    unsafe {
        if (*query).commandType == pg_sys::CmdType::CMD_MERGE {
            return merge_tiers::parts(query, tiered, values, names);
        }
        if !(*query).onConflict.is_null() {
            return refuse_cold_conflicts(query, tiered, values).map(|()| None);
        }
        if (*query).commandType == pg_sys::CmdType::CMD_INSERT {
            return Ok(match values.side_of_insert(query, tiered) {
                Some(Tier::Hot) => None,
                Some(Tier::Cold) => {
                    to_cold(query, tiered);
                    None
                }
                None => Some(split::insert(query, tiered, names)?),
            });
        }
        tiered.refuse_missed_restore()?;
        let moved_to = assigned_key(query, tiered);
        let varno = (*query).resultRelation;
        let mut hot = values.may_have_rows(query, quals::condition_on_column(&tiered.hot, varno));
        let in_cold = quals::condition_on_column(&tiered.cold.with_key_at(tiered.hot.key), varno);
        let cold = !tiered.is_all_hot() && values.may_have_rows(query, in_cold);
        if !hot && !cold {
            // No row can match. Use the hot tier, which does not need the engine.
            hot = true;
        }
        if !gucs::allow_mixed_writes() && !tiered.is_all_hot() && (hot && cold || moved_to.is_some()) {
            refuse_mixed(query, tiered, values, moved_to)?;
        }
        if let Some(expression) = moved_to {
            let side = values.side_of(expression, tiered);
            let is_cold_now = side == Some(Tier::Cold) || values.is_cold_now(expression, tiered);
            let key = split::NewKey { expression, side, is_cold_now };
            return split::update_key(query, tiered, &key, (hot, cold), names).map(Some);
        }
        match (hot, cold) {
            (true, true) => split::both(query, tiered, names).map(Some),
            (true, false) => {
                quals::restrict(query, quals::condition_on_column(&tiered.hot, varno));
                Ok(None)
            }
            _ => {
                to_cold(query, tiered);
                quals::restrict(query, quals::condition_on_column(&tiered.cold, varno));
                Ok(None)
            }
        }
    }
}

/// Enforces `coldfront.allow_mixed_writes = off`: with its current values, a statement may change only one tier and may
/// not move rows out of it.
unsafe fn refuse_mixed(
    query: *mut pg_sys::Query,
    tiered: &Tiered,
    values: &Values,
    moved_to: Option<*mut pg_sys::Node>,
) -> Result<()> {
    // SAFETY: `query` is a valid query tree that the planner owns.
    unsafe {
        let (hot, cold) = values.may_have_rows_now(query, tiered);
        let is_mixed = match moved_to.map(|key| values.side_now(key, tiered)) {
            None => hot && cold,
            Some(Some(Tier::Hot)) => cold,
            Some(Some(Tier::Cold)) => hot,
            Some(None) => hot || cold,
        };
        if is_mixed && values.has_unbound_parameters(query) {
            values.undecided.set(true);
        } else if is_mixed {
            return Err(Error::refused(
                "0A000",
                format!("coldfront: the statement may change both hot and cold rows of {}", tiered.name()),
                "Add a condition on the partition column that selects one tier, or set coldfront.allow_mixed_writes = on.",
            ));
        }
    }
    Ok(())
}

/// Rejects ON CONFLICT for cold rows. A unique key includes the partition column, so conflicting rows are in the same
/// tier, and the hot table's index is sufficient for hot rows. A row that proves to be cold at run time finds no
/// partition.
unsafe fn refuse_cold_conflicts(query: *mut pg_sys::Query, tiered: &Tiered, values: &Values) -> Result<()> {
    // SAFETY: `query` is a valid query tree that the planner owns.
    let is_cold = unsafe { values.side_of_insert(query, tiered) } == Some(Tier::Cold);
    if is_cold || !(tiered.is_all_hot() || partitions::are_all_hot(&tiered.hot)) {
        return Err(tiered.refused(
            "ON CONFLICT is not supported for cold rows",
            "Cold rows have no unique index. Use UPDATE and then INSERT … WHERE NOT EXISTS.",
        ));
    }
    Ok(())
}

/// Makes the cold table the target of a statement on the hot one.
///
/// # Safety
/// The statement's target is the hot table.
pub unsafe fn to_cold(query: *mut pg_sys::Query, tiered: &Tiered) {
    // SAFETY: the target of `query` is the hot table, and the cold table is locked before it is opened.
    unsafe {
        pg_sys::LockRelationOid(tiered.cold.relation, pg_sys::RowExclusiveLock as i32);
        quals::retarget(query, &tiered.hot.attributes, &tiered.cold);
    }
}

/// Returns the expression that an UPDATE assigns to the partition key.
unsafe fn assigned_key(query: *mut pg_sys::Query, tiered: &Tiered) -> Option<*mut pg_sys::Node> {
    // SAFETY: each element of a target list is a valid TargetEntry.
    unsafe {
        if (*query).commandType != pg_sys::CmdType::CMD_UPDATE {
            return None;
        }
        node::members::<pg_sys::TargetEntry>((*query).targetList)
            .into_iter()
            .find(|assigned| !(**assigned).resjunk && (**assigned).resno == tiered.hot.key)
            .map(|assigned| (*assigned).expr.cast())
    }
}

/// A tier.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Tier {
    Hot,
    Cold,
}

impl Values {
    /// Whether rows that satisfy `condition` may pass the statement's WHERE, in any execution of its plan.
    ///
    /// # Safety
    /// `query` is valid, and `condition` is the cutoff condition of a tier.
    pub(super) unsafe fn may_have_rows(&self, query: *mut pg_sys::Query, condition: *mut pg_sys::Node) -> bool {
        // SAFETY: `query` is valid, and `condition` is the cutoff condition of a tier.
        unsafe { self.needed(query, condition).is_none_or(|needed| !bounds::is_not_true(self.fold(needed))) }
    }

    /// Like [`Values::may_have_rows`] for both tiers, but with the current values of parameters and stable functions.
    unsafe fn may_have_rows_now(&self, query: *mut pg_sys::Query, tiered: &Tiered) -> (bool, bool) {
        // SAFETY: `query` is valid, and the conditions are the cutoff conditions of its target.
        unsafe {
            let varno = (*query).resultRelation;
            let now = |condition| {
                self.needed(query, condition).is_none_or(|needed| !bounds::is_not_true(self.fold_now(needed)))
            };
            let cold = tiered.cold.with_key_at(tiered.hot.key);
            (now(quals::condition_on_column(&tiered.hot, varno)), now(quals::condition_on_column(&cold, varno)))
        }
    }

    unsafe fn needed(&self, query: *mut pg_sys::Query, condition: *mut pg_sys::Node) -> Option<*mut pg_sys::Node> {
        // SAFETY: the condition is a comparison of the key with the cutoff.
        unsafe { Bound::of_clause(condition)?.needs(self.fold((*(*query).jointree).quals)) }
    }

    /// The tier of a row with this key, if that is the same for every execution.
    ///
    /// # Safety
    /// The key has the type of the column.
    pub(super) unsafe fn side_of(&self, key: *mut pg_sys::Node, tiered: &Tiered) -> Option<Tier> {
        if tiered.is_all_hot() {
            return Some(Tier::Hot);
        }
        // SAFETY: the key has the type of the column.
        unsafe {
            if let Some(margin) = current_time(key) {
                // Time only advances, so a key that is hot now stays hot until a cutover invalidates the plan.
                let earliest = earlier(self.fold_now(key), margin);
                let now = self.fold_now(quals::condition_on(&tiered.cold, earliest));
                return bounds::is_not_true(now).then_some(Tier::Hot);
            }
            let below = self.fold(quals::condition_on(&tiered.cold, key));
            let constant: *mut pg_sys::Const = node::cast(below, pg_sys::NodeTag::T_Const)?;
            Some(if !(*constant).constisnull && (*constant).constvalue.value() != 0 { Tier::Cold } else { Tier::Hot })
        }
    }

    /// Returns the tier that this key currently belongs to, if it does not depend on the row.
    unsafe fn side_now(&self, key: *mut pg_sys::Node, tiered: &Tiered) -> Option<Tier> {
        // SAFETY: the key has the type of the column; the tag is checked before the cast.
        unsafe {
            let below = self.fold_now(quals::condition_on(&tiered.cold, key));
            let constant: *mut pg_sys::Const = node::cast(below, pg_sys::NodeTag::T_Const)?;
            Some(if !(*constant).constisnull && (*constant).constvalue.value() != 0 { Tier::Cold } else { Tier::Hot })
        }
    }

    /// Whether this key is currently cold. Returns false unless the key is safe to evaluate even if no row matches.
    unsafe fn is_cold_now(&self, key: *mut pg_sys::Node, tiered: &Tiered) -> bool {
        // SAFETY: the key has the type of the column; the tag is checked before the cast.
        unsafe {
            is_safe_to_evaluate(key)
                && node::cast::<pg_sys::Const, _>(
                    self.fold_now(quals::condition_on(&tiered.cold, key)),
                    pg_sys::NodeTag::T_Const,
                )
                .is_some_and(|below| !(*below).constisnull && (*below).constvalue.value() != 0)
        }
    }

    /// Returns the tier of an INSERT if all its rows are known to belong to the same one.
    unsafe fn side_of_insert(&self, query: *mut pg_sys::Query, tiered: &Tiered) -> Option<Tier> {
        if tiered.is_all_hot() {
            return Some(Tier::Hot);
        }
        // SAFETY: the tree is valid. Each cast follows a check of the node tag.
        unsafe {
            let targets = node::members::<pg_sys::TargetEntry>((*query).targetList);
            let Some(target) = targets.iter().find(|target| (***target).resno == tiered.hot.key) else {
                // The key is NULL, which no partition accepts.
                return Some(Tier::Hot);
            };
            let key: *mut pg_sys::Node = (**target).expr.cast();
            if let Some(side) = self.side_of(key, tiered) {
                return Some(side);
            }
            let var: *mut pg_sys::Var = node::cast(key, pg_sys::NodeTag::T_Var)?;
            let source = quals::entry(query, (*var).varno);
            if (*source).rtekind != pg_sys::RTEKind::RTE_VALUES {
                return None;
            }
            let mut rows = node::members::<pg_sys::List>((*source).values_lists)
                .into_iter()
                .map(|row| self.side_of(pg_sys::list_nth(row, i32::from((*var).varattno) - 1).cast(), tiered));
            let first = rows.next()??;
            rows.all(|side| side == Some(first)).then_some(first)
        }
    }
}

/// Whether an expression only applies operators and casts to constants, parameters and the current time.
unsafe fn is_safe_to_evaluate(expression: *mut pg_sys::Node) -> bool {
    // SAFETY: the tree is valid. Each cast follows a check of the node tag.
    unsafe {
        let are_harmless = |args| node::members::<pg_sys::Node>(args).into_iter().all(|arg| is_safe_to_evaluate(arg));
        if let Some(operator) = node::cast::<pg_sys::OpExpr, _>(expression, pg_sys::NodeTag::T_OpExpr) {
            return are_harmless((*operator).args);
        }
        if let Some(function) = node::cast::<pg_sys::FuncExpr, _>(expression, pg_sys::NodeTag::T_FuncExpr)
            && (*function).funcformat != pg_sys::CoercionForm::COERCE_EXPLICIT_CALL
        {
            return are_harmless((*function).args);
        }
        current_time(expression).is_some() || is_value(expression)
    }
}

/// Whether an expression is a constant or a parameter.
///
/// # Safety
/// `expression` is a valid node.
pub unsafe fn is_value(expression: *mut pg_sys::Node) -> bool {
    // SAFETY: the tag is checked before the cast.
    unsafe {
        is_a(expression, pg_sys::NodeTag::T_Const)
            || node::cast::<pg_sys::Param, _>(expression, pg_sys::NodeTag::T_Param)
                .is_some_and(|param| (*param).paramkind == pg_sys::ParamKind::PARAM_EXTERN)
    }
}

/// If an expression returns the current time, returns the number of days by which it could go back in a later
/// execution. Local time depends on the session's TimeZone, which can be up to 167 hours on either side of UTC.
unsafe fn current_time(expression: *mut pg_sys::Node) -> Option<i32> {
    // SAFETY: the tree is valid. Each cast follows a check of the node tag.
    unsafe {
        if let Some(function) = node::cast::<pg_sys::FuncExpr, _>(expression, pg_sys::NodeTag::T_FuncExpr) {
            return matches!(
                (*function).funcid.to_u32(),
                pg_sys::F_NOW
                    | pg_sys::F_STATEMENT_TIMESTAMP
                    | pg_sys::F_TRANSACTION_TIMESTAMP
                    | pg_sys::F_CLOCK_TIMESTAMP
            )
            .then_some(0);
        }
        let value = node::cast::<pg_sys::SQLValueFunction, _>(expression, pg_sys::NodeTag::T_SQLValueFunction)?;
        match (*value).op {
            pg_sys::SQLValueFunctionOp::SVFOP_CURRENT_TIMESTAMP => Some(0),
            pg_sys::SQLValueFunctionOp::SVFOP_CURRENT_DATE | pg_sys::SQLValueFunctionOp::SVFOP_LOCALTIMESTAMP => {
                Some(LOCAL_TIME_DAYS)
            }
            _ => None,
        }
    }
}

/// Subtracts days from a date or timestamp constant.
unsafe fn earlier(time: *mut pg_sys::Node, days: i32) -> *mut pg_sys::Node {
    // SAFETY: the tag is checked before the cast, and the datum is read as `consttype`.
    unsafe {
        let Some(constant) = node::cast::<pg_sys::Const, _>(time, pg_sys::NodeTag::T_Const) else { return time };
        let value = (*constant).constvalue;
        match (*constant).consttype {
            pg_sys::DATEOID => (*constant).constvalue = (value.value() as i32 - days).into(),
            pg_sys::TIMESTAMPOID | pg_sys::TIMESTAMPTZOID => {
                (*constant).constvalue = (value.value() as i64 - i64::from(days) * MICROSECONDS_PER_DAY).into();
            }
            _ => {}
        }
        time
    }
}

/// Twice 167 hours, rounded up.
const LOCAL_TIME_DAYS: i32 = 14;

const MICROSECONDS_PER_DAY: i64 = 86_400_000_000;
