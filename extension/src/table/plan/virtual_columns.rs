//! Computes the virtual generated columns of a tiered table above the union of its tiers.
//!
//! The lake has no such column, and the union treats it like a dropped one. PostgreSQL would replace its references with
//! its expression, but only for a table that is still in the query when planning begins.

use std::collections::BTreeSet;

use pgrx::pg_sys;

use crate::{
    deparse::table_rows,
    pg::{
        catalog,
        handles::{Rel, Stored as _},
        node,
        tree::{Step, Tree, Walk},
    },
};

/// The virtual columns of one range table entry that a query uses, each with its expression.
pub struct Used<'a>(Vec<(i16, Tree<'a>)>);

impl<'a> Used<'a> {
    /// Returns `None` if they need more than the stored columns of the table, which must then stay in the query.
    pub fn of(query: Tree<'a, pg_sys::Query>, index: i32, table: Rel<'_>) -> Option<Self> {
        let numbers = table.descriptor().columns().filter(|it| !it.is_stored()).map(|it| it.attnum);
        let (numbers, mut used) = (numbers.collect::<Vec<_>>(), BTreeSet::new());
        let uses_whole_row = !numbers.is_empty()
            && query.walk(|found, depth| match found.downcast::<pg_sys::Var>() {
                Some(var) if (var.varno(), var.varlevelsup() + 1) == (index, depth) => {
                    used.extend(numbers.contains(&var.varattno()).then_some(var.varattno()));
                    if var.varattno() == 0 { Step::Found } else { Step::Past }
                }
                _ => Step::Into,
            });
        (!uses_whole_row).then_some(())?;
        let column = |number: i16| {
            let expression = table_rows::generation_expression(query.builder(), table, number);
            expression.own_nodes::<pg_sys::Var>().iter().all(|var| var.varattno() > 0).then_some((number, expression))
        };
        used.into_iter().map(column).collect::<Option<_>>().map(Self)
    }

    /// Makes the entry a subquery that selects from the table and computes the columns, unless none is used. Returns the
    /// entry that now stands for the table.
    pub fn compute(
        self,
        query: Tree<'a, pg_sys::Query>,
        entry: Tree<'a, pg_sys::RangeTblEntry>,
        table: Rel<'_>,
    ) -> Tree<'a, pg_sys::RangeTblEntry> {
        if self.0.is_empty() {
            return entry;
        }
        let (build, inner) = (query.builder(), entry.copy());
        let rows = table_rows::empty_query(build, table.oid());
        for column in table.descriptor().attributes() {
            let output = match self.0.iter().find(|(number, _)| *number == column.attnum) {
                Some((_, expression)) => *expression,
                None if column.is_stored() => build.column(1, table.oid(), column.attnum).node(),
                None if column.attisdropped => table_rows::dropped_column(build),
                None => build.null(column.atttypid, column.atttypmod, column.attcollation),
            };
            table_rows::select(rows, output, &catalog::name(&column.attname));
        }
        let permissions = query.permissions_of(entry).map(Tree::copy);
        // SAFETY: the copy of the entry is the only one of the new query, and takes its privileges along. That query has
        // an output for each attribute of the table.
        unsafe {
            let (new, outer) = (&mut *rows.as_ptr(), &mut *entry.as_ptr());
            (new.rtable, new.rteperminfos) = (node::list([inner.as_ptr()]), build.list(permissions).as_ptr());
            (*inner.as_ptr()).perminfoindex = permissions.is_some().into();
            (outer.rtekind, outer.subquery, outer.inh) = (pg_sys::RTEKind::RTE_SUBQUERY, rows.as_ptr(), false);
            (outer.relid, outer.relkind, outer.rellockmode, outer.perminfoindex) = (pg_sys::InvalidOid, 0, 0, 0);
        }
        table_rows::name_new_columns(entry, rows);
        inner
    }
}
