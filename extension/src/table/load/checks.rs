//! Verifies that the rows of a direct load satisfy the CHECK constraints, and would fit into the indexes.
//!
//! The engine gets only comparisons, which cannot fail. PostgreSQL evaluates everything else itself, because a query may
//! skip an operand or an overflow on which an INSERT fails.

use pgrx::pg_sys::{self};

use crate::{
    error::{Error, Result},
    pg::{catalog, gate::Unprivileged, handles::Rel, tree::Tree},
    table::{
        lake::Lake,
        validation::{
            expressions::{Kind, kind},
            index_rows::large_rows,
            row_test::has_row,
        },
    },
};

/// Conditions that no row may meet.
pub struct Checks<'a> {
    table: Rel<'a>,
    compared: Vec<Tree<'a>>,
    computed: Vec<Tree<'a>>,
}

impl<'a> Checks<'a> {
    pub fn are_needed(table: Rel<'_>) -> bool {
        !table.descriptor().checks().is_empty() || !table.indexes().is_empty()
    }

    /// Returns `None` if a constraint or an index cannot be verified afterward.
    pub fn of(table: Rel<'a>) -> Option<Self> {
        let mut checks = Self { table, compared: Vec::new(), computed: Vec::new() };
        for constraint in constraints(table) {
            let violation = constraint.builder().not(constraint);
            // SAFETY: the expression is valid, and is a private copy.
            let violation = unsafe { Tree::new(Unprivileged::require().plan(violation.as_ptr().cast())) }.node();
            match kind(violation) {
                Kind::Comparison => checks.compared.push(violation),
                Kind::Computation => checks.computed.push(violation),
                Kind::Other => return None,
            }
        }
        for index in table.indexes() {
            let columns = catalog::with_relation(index, pg_sys::RowExclusiveLock, plain_columns)?;
            if let Some(conditions) = large_rows(table, &columns) {
                checks.compared.push(*conditions.first()?);
            }
        }
        Some(checks)
    }

    pub fn only_compare(&self) -> bool {
        self.computed.is_empty()
    }

    /// The current command must see the load.
    pub fn verify(&self, lake: &Lake) -> Result<()> {
        // On its own, a comparison is often decided by the bounds of the files.
        self.compared.iter().try_for_each(|violation| search(self.table, lake, *violation, &[*violation]))?;
        let Some(first) = self.computed.first() else { return Ok(()) };
        search(self.table, lake, first.builder().or(self.computed.iter().copied()), &[])
    }
}

fn constraints(table: Rel<'_>) -> Vec<Tree<'_>> {
    // SAFETY: each constraint has the text of an expression.
    let parse = |check: &pg_sys::ConstrCheck| unsafe { Tree::new(pg_sys::stringToNode(check.ccbin).cast()) };
    table.descriptor().checks().iter().map(parse).collect()
}

/// Returns the columns of an index that can reject a row only for its size or as a duplicate.
fn plain_columns(index: Rel<'_>) -> Option<Vec<i16>> {
    let has_plain_predicate = kind(index.index_predicate()) == Kind::Comparison;
    let (form, columns) = (index.index_form(), index.index_attributes());
    let is_known = [pg_sys::BTREE_AM_OID, pg_sys::HASH_AM_OID].contains(&index.class().relam);
    (is_known && has_plain_predicate && form.is_valid && !form.is_exclusion && !columns.contains(&0))
        .then(|| columns.to_vec())
}

/// Fails if a cold or staged row meets `violation`. The scan may skip the rows that do not meet `conditions`.
fn search(table: Rel<'_>, lake: &Lake, violation: Tree, conditions: &[Tree]) -> Result<()> {
    match has_row(table, lake, violation, conditions)? {
        true => Err(Error::value("23514", "a row violates a constraint, or has a long value for an index")),
        false => Ok(()),
    }
}
