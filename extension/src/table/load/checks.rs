//! Verifies that the rows of a direct load satisfy the CHECK constraints, and would fit into the indexes.
//!
//! The engine gets only comparisons, which cannot fail. PostgreSQL evaluates everything else itself, because a query may
//! skip an operand or an overflow on which an INSERT fails.

use pgrx::pg_sys::{self};

use crate::{
    delta::bulk::View,
    error::{Error, Result},
    fdw::Nested,
    pg::{
        catalog, functions,
        gate::Unprivileged,
        handles::Rel,
        interrupts,
        node::{self, Step},
        tree::{self, Tree, Walk},
        xact,
    },
    table::{cold_reader::ColdReader, lake::Lake, scan::cold_scan::Request, validation::index_rows::large_rows},
};

/// Conditions that no row may meet.
pub struct Checks<'a> {
    table: Rel<'a>,
    compared: Vec<Tree<'a>>,
    computed: Vec<Tree<'a>>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Comparison,
    Computation,
    /// The expression must see each new row once, as it arrives, and no other row.
    Other,
}

impl<'a> Checks<'a> {
    pub fn are_needed(table: Rel<'_>) -> bool {
        table.descriptor().constraints().is_some_and(|all| all.num_check > 0) || !table.indexes().is_empty()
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
    let Some(all) = table.descriptor().constraints() else { return Vec::new() };
    // SAFETY: the array has `num_check` constraints, each with the text of an expression.
    let parse = |at| unsafe { Tree::new(pg_sys::stringToNode((*all.check.add(at)).ccbin).cast()) };
    (0..usize::from(all.num_check)).map(parse).collect()
}

/// Returns the columns of an index that can reject a row only for its size or as a duplicate.
fn plain_columns(index: Rel<'_>) -> Option<Vec<i16>> {
    let has_plain_predicate = kind(index.index_predicate()) == Kind::Comparison;
    let (form, columns) = (index.index_form(), index.index_attributes());
    let is_known = [pg_sys::BTREE_AM_OID, pg_sys::HASH_AM_OID].contains(&index.class().relam);
    (is_known && has_plain_predicate && form.is_valid && !form.is_exclusion && !columns.contains(&0))
        .then(|| columns.to_vec())
}

fn kind<'a>(expression: impl Walk<'a>) -> Kind {
    let (mut worst, mut has_floats) = (Kind::Comparison, false);
    expression.walk(|found, _| {
        worst = worst.max(own_kind(found));
        has_floats |= found
            .downcast::<pg_sys::Var>()
            .is_some_and(|column| [pg_sys::FLOAT4OID, pg_sys::FLOAT8OID].contains(&column.vartype()));
        Step::Into
    });
    // A function can tell a negative zero from the zero that the lake has stored.
    let is_unreliable = has_floats || expression.has_volatile_functions();
    if worst == Kind::Computation && is_unreliable { Kind::Other } else { worst }
}

/// Classifies a node without its operands.
fn own_kind(found: Tree) -> Kind {
    use tree::Kind::*;
    let is_builtin = |object: pg_sys::Oid| object.to_u32() < pg_sys::FirstNormalObjectId;
    let of_operator = |operator| match functions::operator_name(operator).as_str() {
        _ if !is_builtin(operator) => Kind::Other,
        "=" | "<>" | "<" | "<=" | ">" | ">=" => Kind::Comparison,
        _ => Kind::Computation,
    };
    match found.kind() {
        Var(column) if column.varattno() > 0 => Kind::Comparison,
        List(_) | Const(_) | BoolExpr(_) | NullTest(_) | BooleanTest(_) | RelabelType(_) => Kind::Comparison,
        OpExpr(call) | DistinctExpr(call) | NullIfExpr(call) => of_operator(call.opno()),
        ScalarArrayOpExpr(call) => of_operator(call.opno()),
        FuncExpr(call) if is_builtin(call.funcid()) => Kind::Computation,
        CoerceViaIO(cast) if is_builtin(cast.resulttype()) => Kind::Computation,
        CaseExpr(_) | CaseTestExpr(_) | CoalesceExpr(_) | MinMaxExpr(_) | ArrayExpr(_) | SQLValueFunction(_) => {
            Kind::Computation
        }
        _ if found.is::<pg_sys::CaseWhen>() => Kind::Computation,
        _ => Kind::Other,
    }
}

/// Fails if a cold or staged row meets `violation`. The scan may skip the rows that do not meet `conditions`.
fn search(table: Rel<'_>, lake: &Lake, violation: Tree, conditions: &[Tree]) -> Result<()> {
    xact::with_newest_snapshot(|snapshot| {
        let used = violation.own_nodes::<pg_sys::Var>();
        let request = Request {
            needs: &|number| used.iter().any(|column| column.varattno() == number),
            conditions,
            nested: Nested { view: View::new(Some(lake.delta), snapshot, false)?, ..Nested::default() },
            ..Request::all(table, snapshot)
        };
        let mut rows = ColdReader::open((table, lake), &request);
        // SAFETY: the slot has every column that the condition reads, and the executor checks their types. After an error,
        // the rollback of the subtransaction releases the scan and the executor.
        unsafe {
            let estate = pg_sys::CreateExecutorState();
            let (context, test) = (
                pg_sys::MakePerTupleExprContext(estate),
                Unprivileged::require().prepare_conditions(node::list([violation.as_ptr()]), estate),
            );
            (*context).ecxt_scantuple = rows.row().as_ptr();
            while rows.next()?.is_some() {
                interrupts::serve();
                if pg_sys::ExecQual(test, context) {
                    return Err(Error::value("23514", "a row violates a constraint, or has a long value for an index"));
                }
                pg_sys::MemoryContextReset((*context).ecxt_per_tuple_memory);
            }
            pg_sys::FreeExecutorState(estate);
        }
        rows.close();
        Ok(())
    })
}
