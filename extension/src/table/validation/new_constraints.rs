//! Narrows the scan with which ALTER TABLE verifies new NOT NULL and CHECK constraints to the rows that could violate them.
//!
//! PostgreSQL still tests the rows that it gets, and reports the error. Without this module it would get every cold row,
//! under its exclusive lock, which takes ten times as long as reading a heap table.
//!
//! The engine gets only comparisons, which cannot fail. Any other constraint is first tested on just the columns that it
//! reads, and narrows the scan if all rows satisfy it.

use std::cell::RefCell;

use pgrx::pg_sys;

use super::{
    expressions::{Kind, kind},
    row_test::has_row,
};
use crate::{
    catalog::table_changes::{self, Change},
    error::OrRaise,
    pg::{
        catalog,
        handles::{Descriptor, Rel, Stored},
        node,
        tree::{Builder, Tree, Walk},
    },
    table::lake::Lake,
};

/// The constraints that all rows of a table are known to satisfy.
#[derive(Clone)]
struct Verified {
    table: pg_sys::Oid,
    /// The memory context in which the statement runs. An event trigger or a function runs in another one, so its scans are
    /// not taken for that of the statement.
    context: pg_sys::MemoryContext,
    not_null_columns: Vec<i16>,
    /// The name and the expression of each.
    checks: Vec<(String, String)>,
}

thread_local! {
    static VERIFIED: RefCell<Vec<Verified>> = const { RefCell::new(Vec::new()) };
}

/// A running statement that scans its tables only to verify new constraints, unless it rewrites them.
pub struct Verification(pg_sys::MemoryContext);

impl Verification {
    /// The caller holds exclusive locks on the tables, and has not changed them yet.
    pub fn begin(tables: impl Iterator<Item = pg_sys::Oid>) -> Self {
        // SAFETY: the pointer is only compared.
        let context = unsafe { pg_sys::CurrentMemoryContext };
        for table in tables {
            let verified = catalog::with_relation(table, pg_sys::NoLock, |opened| {
                let row = opened.descriptor();
                let columns = row.columns().map(|column| column.attnum);
                let not_null_columns = columns.filter(|column| row.is_never_null(*column)).collect();
                Verified { table, context, not_null_columns, checks: valid_checks(row) }
            });
            VERIFIED.with_borrow_mut(|all| all.push(verified));
        }
        Self(context)
    }
}

impl Drop for Verification {
    fn drop(&mut self) {
        VERIFIED.with_borrow_mut(|all| all.retain(|verified| verified.context != self.0));
    }
}

fn valid_checks(row: Descriptor<'_>) -> Vec<(String, String)> {
    // SAFETY: each constraint has a name and the text of an expression.
    let texts = |check: &pg_sys::ConstrCheck| unsafe { (catalog::text(check.ccname), catalog::text(check.ccbin)) };
    row.checks().iter().filter(|check| check.ccvalid).map(texts).collect()
}

/// Returns a condition that all violating rows meet, if the scan that begins now is that of a [`Verification`].
///
/// # Safety
/// The current memory context outlives the result.
pub unsafe fn violation<'a>(table: Rel<'_>) -> Option<Tree<'a>> {
    // SAFETY: the pointer is only compared, and the caller vouches for the context.
    let (context, build) = unsafe { (pg_sys::CurrentMemoryContext, Builder::current()) };
    let is_this_scan = |verified: &&Verified| verified.table == table.oid() && verified.context == context;
    let before = VERIFIED.with_borrow(|all| all.iter().find(is_this_scan).cloned())?;
    let (row, changes) = (table.descriptor(), table_changes::of(table.oid()));
    if changes.iter().any(|change| matches!(change, Change::Rewritten(_))) {
        return None;
    }
    let required = row.columns().filter(|it| it.attnotnull && !before.not_null_columns.contains(&it.attnum));
    let mut violations: Vec<_> =
        required.map(|it| build.is_null(build.column(1, table.oid(), it.attnum).node())).collect();
    let mut computed = Vec::new();
    for (_, text) in valid_checks(row).iter().filter(|check| !before.checks.contains(check)) {
        // A virtual column stands for an expression that the constraint does not show.
        if row.columns().any(|column| !column.is_stored()) {
            return None;
        }
        // SAFETY: the text is that of an expression in the catalog.
        let check: Tree = unsafe { Tree::new(pg_sys::stringToNode(node::c_string(text)).cast()) };
        // The scan evaluates its condition as the table's owner, and PostgreSQL as the user. The planner also reorders its
        // parts, so an expression that can fail might do so for other rows than in PostgreSQL.
        let folded = (kind(check) != Kind::Other && !check.has_mutable_functions()).then(|| check.folded(None));
        match folded.filter(|folded| kind(*folded) == Kind::Comparison) {
            Some(comparison) => violations.push(build.not(comparison)),
            None => computed.push(is_false(check)),
        }
    }
    if !computed.is_empty() {
        let lake = Lake::of(table).or_raise()?;
        if has_row(table, &lake, build.or(computed), &[]).or_raise() {
            return None;
        }
    } else if violations.is_empty() {
        return None;
    }
    Some(with_defaults(build.or(violations), row, &changes))
}

/// Unlike NOT, this test leaves the operators of the expression as they are.
fn is_false(check: Tree<'_>) -> Tree<'_> {
    let (arg, booltesttype) = (check.as_ptr().cast(), pg_sys::BoolTestType::IS_FALSE);
    // SAFETY: a constraint is a boolean expression.
    unsafe { check.builder().make(pg_sys::BooleanTest { arg, booltesttype, location: -1, ..Default::default() }) }
        .node()
}

/// Replaces the columns that the statement has added, and that the lake therefore lacks, with their values.
fn with_defaults<'a>(expression: Tree<'a>, row: Descriptor<'_>, changes: &[Change]) -> Tree<'a> {
    match expression.downcast::<pg_sys::Var>().map(|var| var.varattno()) {
        Some(number) if changes.contains(&Change::ColumnAdded(number)) && row.column(number).is_stored() => {
            expression.builder().missing_value(row, number)
        }
        Some(_) => expression,
        // SAFETY: each replacement has the type of its column.
        None => unsafe { expression.map_children(|child| with_defaults(child, row, changes)) },
    }
}
