//! The options `partition_by` and `sort_by` of CREATE TABLE and ALTER TABLE, and `uuid_buckets`, which qualifies the first.
//!
//! `make reference` copies this list to the manual:
//!
//! * `partition_by`: Divides the data files by a list of terms, such as `'month(placed), bucket(4, customer)'`.
//! * `sort_by`: Orders the rows within files by a list of columns, as in `ORDER BY`. The compactor sorts the existing ones.
//! * `uuid_buckets`: Allows a `bucket` of a `uuid` column in the `partition_by` of the same statement. DuckDB's own Iceberg
//!   reader misses rows in such buckets.

use coldfront_core::{partition, sqlstate};
use pgrx::{Spi, pg_sys};

use super::name_locks;
use crate::{
    error::{Error, OrRaise},
    pg::{
        privilege,
        tree::{List, Tree},
        xact,
    },
};

/// The terms of each option that a statement names. RESET gives an empty list.
#[derive(Default)]
pub struct Layout {
    pub partition_by: Option<Vec<String>>,
    pub sort_by: Option<Vec<String>>,
}

impl Layout {
    /// Takes the options out of a list, and returns the rest.
    pub fn take<'a>(&mut self, options: List<'a, pg_sys::DefElem>, is_reset: bool) -> Vec<Tree<'a, pg_sys::DefElem>> {
        let (mut others, mut uuid_buckets) = (Vec::new(), None);
        for option in options {
            let value = || if is_reset { Vec::new() } else { terms(&option.text()) };
            let is_plain = option.defnamespace().is_none() && (!is_reset || option.arg().is_none());
            match option.defname().as_str() {
                "partition_by" if is_plain => self.partition_by = Some(value()),
                "sort_by" if is_plain => self.sort_by = Some(value()),
                "uuid_buckets" if is_plain => uuid_buckets = Some(!is_reset && option.is_true()),
                _ => others.push(option),
            }
        }
        match (uuid_buckets, &mut self.partition_by) {
            (Some(true), Some(terms)) => terms.iter_mut().for_each(|term| *term = partition::with_uuid_buckets(term)),
            (Some(_), None) => Error::refused(
                sqlstate::INVALID_PARAMETER,
                "coldfront: option uuid_buckets requires partition_by",
                "Specify both options in the same list.",
            )
            .raise(),
            _ => {}
        }
        others
    }

    /// Takes the options out of the SET and RESET commands of a statement, which must be a private copy.
    pub fn take_from_alter(&mut self, alter: Tree<pg_sys::AlterTableStmt>) {
        for command in alter.cmds() {
            let is_reset = command.subtype() == pg_sys::AlterTableType::AT_ResetRelOptions;
            if is_reset || command.subtype() == pg_sys::AlterTableType::AT_SetRelOptions {
                let rest = alter.builder().list(self.take(command.options(), is_reset));
                // SAFETY: the command keeps some of its own options.
                unsafe { (*command.as_ptr()).def = rest.as_ptr().cast() };
            }
        }
    }

    /// Changes the Iceberg table. The caller has checked that the user owns the relation.
    pub fn apply(&self, relation: pg_sys::Oid) {
        if self.partition_by.is_none() && self.sort_by.is_none() {
            return;
        }
        xact::see_last_command();
        let entry = name_locks::table(relation, pg_sys::AccessShareLock).expect("the table is registered");
        let (schema, table) = (entry.schema.as_str(), entry.table.as_str());
        let arguments = [schema.into(), table.into(), self.partition_by.clone().into(), self.sort_by.clone().into()];
        privilege::as_bootstrap_superuser(|| {
            Spi::run_with_args("SELECT coldfront._set_layout($1, $2, $3, $4)", &arguments)
        })
        .map_err(|e| Error::value(sqlstate::INTERNAL, format!("coldfront: could not alter table {table}: {e}")))
        .or_raise();
    }
}

/// Splits a list such as `month(ts), bucket(16, "A,b")` at its top-level commas.
fn terms(text: &str) -> Vec<String> {
    let (mut depth, mut quoted, mut found) = (0, false, vec![String::new()]);
    for c in text.chars() {
        match c {
            '"' => quoted = !quoted,
            '(' if !quoted => depth += 1,
            ')' if !quoted => depth -= 1,
            ',' if !quoted && depth == 0 => {
                found.push(String::new());
                continue;
            }
            _ => {}
        }
        found.last_mut().expect("the list is never empty").push(c);
    }
    found.iter().map(|term| term.trim().to_owned()).filter(|term| !term.is_empty()).collect()
}
