//! Finds the stored generated columns of a FROM item whose values are known to equal their expressions.

use pgrx::pg_sys::{self, Node, NodeTag as Tag, Oid, Query, Var};

use crate::{
    catalog::{embedded, real_tables, table::Table, table_changes},
    engine::session,
    pg::{
        catalog, compat,
        node::{self, Step},
        tree::{Tree, Walk},
        xact,
    },
    tier::Tiered,
    validity::Basis,
};

pub struct Generated {
    pub table: Oid,
    attribute: i16,
    /// The column's number in the FROM item, to whose columns the expression refers too.
    pub position: i16,
    pub expression: *mut Node,
}

/// Returns the candidates of a table that a query only reads, or of a subquery that passes them on with their sources.
///
/// # Safety
/// `index` belongs to the range table of the valid query, whose relations are locked.
pub unsafe fn of(query: *mut Query, index: i32) -> Vec<Generated> {
    // SAFETY: the entry exists, and its relation is open while the descriptor is read.
    unsafe {
        let entry = &*pg_sys::list_nth((*query).rtable, index - 1).cast::<pg_sys::RangeTblEntry>();
        let is_plain_read = (*query).commandType == pg_sys::CmdType::CMD_SELECT
            && (*query).rowMarks.is_null()
            && entry.securityQuals.is_null()
            && !entry.security_barrier;
        match (entry.rtekind, entry.relkind as u8) {
            (pg_sys::RTEKind::RTE_SUBQUERY, _) if is_plain_read => passed_on(entry.subquery),
            (pg_sys::RTEKind::RTE_RELATION, b'r' | b'p') if is_plain_read => {
                catalog::with_relation(entry.relid, pg_sys::NoLock, |table| {
                    let descriptor = &*(*table).rd_att;
                    let has_any = descriptor.constr.as_ref().is_some_and(|rules| rules.has_generated_stored)
                        && ((real_tables::is_real(table) && !(*(*table).rd_rel).relhassubclass)
                            || (entry.relkind as u8 == b'p' && Tiered::of(entry.relid).is_some()));
                    let column = |attribute| {
                        Some(Generated {
                            table: entry.relid,
                            attribute,
                            position: attribute,
                            expression: expression(table, attribute)?,
                        })
                    };
                    if has_any { (1..=descriptor.natts as i16).filter_map(column).collect() } else { Vec::new() }
                })
            }
            _ => Vec::new(),
        }
    }
}

unsafe fn passed_on(query: *mut Query) -> Vec<Generated> {
    // SAFETY: the query is valid, and the expressions of the candidates are private copies.
    unsafe {
        pg_sys::check_stack_depth();
        if !((*query).setOperations.is_null() && (*query).groupClause.is_null()) {
            return Vec::new();
        }
        let outputs = node::members::<pg_sys::TargetEntry>((*query).targetList);
        let output = |index, position| {
            let is_column = |var: &Var| {
                (var.varno, var.varattno, var.varlevelsup) == (index, position, 0) && var.varnullingrels.is_null()
            };
            let mut shown = outputs.iter().map(|output| &**output).filter(|output| !output.resjunk);
            shown
                .find(|output| node::cast::<Var>(output.expr).is_some_and(|var| is_column(&*var)))
                .map(|output| output.resno)
        };
        let lift = |index, column: Generated| {
            for var in Tree::optional(column.expression).own_nodes::<Var>().into_iter().map(Tree::as_ptr) {
                (*var).varattno = output(index, (*var).varattno)?;
            }
            Some(Generated { position: output(index, column.position)?, ..column })
        };
        let entries = 1..=node::members::<Node>((*query).rtable).len() as i32;
        entries.flat_map(|index| of(query, index).into_iter().filter_map(move |column| lift(index, column))).collect()
    }
}

/// Returns a copy of a column's expression, if the column has exactly its type and value.
unsafe fn expression(table: pg_sys::Relation, attribute: i16) -> Option<*mut Node> {
    // SAFETY: the table is open and has the attribute. A generated column has an expression.
    unsafe {
        let column = *compat::attribute((*table).rd_att, i32::from(attribute) - 1);
        (column.attgenerated as u8 == b's' && !column.attisdropped && column.atthasdef).then_some(())?;
        let found = pg_sys::build_column_default(table, attribute.into());
        let is_exact = (pg_sys::exprType(found), pg_sys::exprTypmod(found), pg_sys::exprCollation(found))
            == (column.atttypid, column.atttypmod, column.attcollation)
            // Other types could hide a negative zero, which the lake does not keep.
            && column.atttypid.to_u32() < pg_sys::FirstGenbkiObjectId
            && !matches!(column.atttypid, pg_sys::FLOAT4ARRAYOID | pg_sys::FLOAT8ARRAYOID);
        (is_exact && (*found).type_ != Tag::T_Var).then_some(found)
    }
}

/// Whether an expression has the value that it had when its row was written, whoever wrote it. A row can move to a table with
/// another OID.
unsafe fn is_repeatable(expression: *mut Node) -> bool {
    // SAFETY: the expression is valid.
    let expression = unsafe { Tree::new(expression) };
    expression.own_nodes::<Var>().into_iter().all(|var| var.varattno() > 0) && Basis::of(expression).is_fixed()
}

/// Whether all writers of a table are known to have computed its generated columns.
pub fn is_trusted(table: Oid) -> bool {
    let has_only_own_rows = || embedded::is_used() && !session::with(|s| s.txn.has_raw_writes());
    Table::find(table).is_some_and(|table| table.trusts_generated_columns.unwrap_or_else(has_only_own_rows))
}

impl Generated {
    /// Makes the tests that are worth their cost only if a query has the expression.
    pub fn is_usable(&self) -> bool {
        // A table was compared with its expressions when it arrived, but not the rows that only an older snapshot sees.
        let snapshot = xact::active_snapshot().filter(|_| xact::uses_transaction_snapshot());
        // SAFETY: the snapshot is active.
        let is_newer = |part| snapshot.is_some_and(|snapshot| unsafe { catalog::may_be_redefined(part, snapshot) });
        // SAFETY: the expression is valid.
        is_trusted(self.table)
            && unsafe { is_repeatable(self.expression) }
            && catalog::with_descendants(self.table, pg_sys::AccessShareLock)
                .into_iter()
                .all(|part| !table_changes::is_changing(part) && !is_newer(part) && self.suits(part) == Some(true))
    }

    /// Whether the table or a partition computes the column alike, and has no index that needs the expression itself.
    fn suits(&self, part: Oid) -> Option<bool> {
        let in_part = |attribute| {
            catalog::column_number(part, &std::ffi::CString::new(catalog::column_name(self.table, attribute)).ok()?)
        };
        // SAFETY: each relation is locked, and open while it is read. The relation cache returns copies of expressions.
        unsafe {
            let wanted = catalog::with_relation(self.table, pg_sys::NoLock, |table| expression(table, self.attribute))?;
            for var in Tree::optional(wanted).own_nodes::<Var>().into_iter().map(Tree::as_ptr) {
                (*var).varattno = in_part((*var).varattno)?;
            }
            let (own, indexes) = catalog::with_relation(part, pg_sys::NoLock, |table| {
                Some((expression(table, in_part(self.attribute)?)?, node::oids(pg_sys::RelationGetIndexList(table))))
            })?;
            let folded = pg_sys::eval_const_expressions(std::ptr::null_mut(), node::copy(own));
            let needs_expression = |index| {
                let opened = pg_sys::index_open(index, pg_sys::AccessShareLock as i32);
                let parts = pg_sys::list_concat(
                    pg_sys::RelationGetIndexExpressions(opened),
                    pg_sys::RelationGetIndexPredicate(opened),
                );
                pg_sys::index_close(opened, pg_sys::AccessShareLock as i32);
                node::walk(parts.cast(), &mut |found, _| {
                    if pg_sys::equal(found.cast(), folded.cast()) { Step::Found } else { Step::Into }
                })
            };
            Some(pg_sys::equal(own.cast(), wanted.cast()) && !indexes.into_iter().any(needs_expression))
        }
    }
}
