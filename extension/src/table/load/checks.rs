//! Verifies that the rows of a direct load satisfy the CHECK constraints, and would fit into the indexes.
//!
//! The engine gets only comparisons, which cannot fail. PostgreSQL evaluates everything else itself, because a query may
//! skip an operand or an overflow on which an INSERT fails.

use std::ptr::null_mut;

use pgrx::pg_sys::{self, Node, NodeTag as Tag, Relation};

use crate::{
    delta::bulk::View,
    error::{Error, Result},
    fdw::Nested,
    pg::{
        catalog, interrupts,
        node::{self, Step},
        xact,
    },
    table::{
        lake::Lake,
        scan::cold_scan::{ColdScan, Request},
        validation::index_rows::large_rows,
    },
};

/// Conditions that no row may meet.
#[derive(Default)]
pub struct Checks {
    compared: Vec<*mut Node>,
    computed: Vec<*mut Node>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Comparison,
    Computation,
    /// The expression must see each new row once, as it arrives, and no other row.
    Other,
}

impl Checks {
    /// # Safety
    /// The table is open.
    pub unsafe fn are_needed(table: Relation) -> bool {
        // SAFETY: the table is open.
        unsafe { !constraints(table).is_empty() || !pg_sys::RelationGetIndexList(table).is_null() }
    }

    /// Returns `None` if a constraint or an index cannot be verified afterward.
    ///
    /// # Safety
    /// The table is open.
    pub unsafe fn of(table: Relation) -> Option<Self> {
        let mut checks = Self::default();
        // SAFETY: each relation is open while it is read, and the expressions are private copies.
        unsafe {
            for constraint in constraints(table) {
                let violation = pg_sys::expression_planner(pg_sys::make_notclause(constraint)).cast();
                match kind(violation) {
                    Kind::Comparison => checks.compared.push(violation),
                    Kind::Computation => checks.computed.push(violation),
                    Kind::Other => return None,
                }
            }
            for index in node::oids(pg_sys::RelationGetIndexList(table)) {
                let columns = catalog::with_relation(index, pg_sys::RowExclusiveLock, |index| plain_columns(index))?;
                if let Some(conditions) = large_rows(table, &columns) {
                    checks.compared.push(*conditions.first()?);
                }
            }
        }
        Some(checks)
    }

    pub fn only_compare(&self) -> bool {
        self.computed.is_empty()
    }

    /// # Safety
    /// The table is the open one of [`Self::of`], and the current command sees the load.
    pub unsafe fn verify(&self, table: Relation, lake: &Lake) -> Result<()> {
        // SAFETY: the conditions belong to the open table.
        unsafe {
            // On its own, a comparison is often decided by the bounds of the files.
            self.compared.iter().try_for_each(|violation| search(table, lake, *violation, &[*violation]))?;
            if self.only_compare() {
                return Ok(());
            }
            search(table, lake, node::connective(pg_sys::BoolExprType::OR_EXPR, self.computed.iter().copied()), &[])
        }
    }
}

unsafe fn constraints(table: Relation) -> Vec<*mut pg_sys::Expr> {
    // SAFETY: the table is open, and has `num_check` constraints.
    unsafe {
        let Some(all) = (*(*table).rd_att).constr.as_ref() else { return Vec::new() };
        (0..usize::from(all.num_check)).map(|at| pg_sys::stringToNode((*all.check.add(at)).ccbin).cast()).collect()
    }
}

/// Returns the columns of an index that can reject a row only for its size or as a duplicate.
unsafe fn plain_columns(index: Relation) -> Option<Vec<i16>> {
    // SAFETY: the index is open, and `indkey` has `indnatts` entries.
    unsafe {
        let has_plain_predicate = kind(pg_sys::RelationGetIndexPredicate(index).cast()) == Kind::Comparison;
        let form = &*(*index).rd_index;
        let columns = form.indkey.values.as_slice(form.indnatts as usize);
        let is_known = [pg_sys::BTREE_AM_OID, pg_sys::HASH_AM_OID].contains(&(*(*index).rd_rel).relam);
        (is_known && has_plain_predicate && form.indisvalid && !form.indisexclusion && !columns.contains(&0))
            .then(|| columns.to_vec())
    }
}

unsafe fn kind(expression: *mut Node) -> Kind {
    let (mut worst, mut has_floats) = (Kind::Comparison, false);
    // SAFETY: the expression is null or valid, and the tag is checked before the cast.
    unsafe {
        node::walk(expression, &mut |found, _| {
            worst = worst.max(own_kind(found));
            has_floats |= node::cast::<pg_sys::Var>(found)
                .is_some_and(|column| [pg_sys::FLOAT4OID, pg_sys::FLOAT8OID].contains(&(*column).vartype));
            Step::Into
        });
        // A function can tell a negative zero from the zero that the lake has stored.
        let is_unreliable = has_floats || pg_sys::contain_volatile_functions(expression);
        if worst == Kind::Computation && is_unreliable { Kind::Other } else { worst }
    }
}

/// Classifies a node without its operands.
unsafe fn own_kind(found: *mut Node) -> Kind {
    let is_builtin = |object: pg_sys::Oid| object.to_u32() < pg_sys::FirstNormalObjectId;
    // SAFETY: each tag determines the type of its node, and the operators exist.
    unsafe {
        let of_operator = |operator| match catalog::text(pg_sys::get_opname(operator)).as_str() {
            _ if !is_builtin(operator) => Kind::Other,
            "=" | "<>" | "<" | "<=" | ">" | ">=" => Kind::Comparison,
            _ => Kind::Computation,
        };
        match (*found).type_ {
            Tag::T_Var if (*found.cast::<pg_sys::Var>()).varattno > 0 => Kind::Comparison,
            Tag::T_List
            | Tag::T_Const
            | Tag::T_BoolExpr
            | Tag::T_NullTest
            | Tag::T_BooleanTest
            | Tag::T_RelabelType => Kind::Comparison,
            Tag::T_OpExpr | Tag::T_DistinctExpr | Tag::T_NullIfExpr => {
                of_operator((*found.cast::<pg_sys::OpExpr>()).opno)
            }
            Tag::T_ScalarArrayOpExpr => of_operator((*found.cast::<pg_sys::ScalarArrayOpExpr>()).opno),
            Tag::T_FuncExpr if is_builtin((*found.cast::<pg_sys::FuncExpr>()).funcid) => Kind::Computation,
            Tag::T_CoerceViaIO if is_builtin(pg_sys::exprType(found)) => Kind::Computation,
            Tag::T_CaseExpr
            | Tag::T_CaseWhen
            | Tag::T_CaseTestExpr
            | Tag::T_CoalesceExpr
            | Tag::T_MinMaxExpr
            | Tag::T_ArrayExpr
            | Tag::T_SQLValueFunction => Kind::Computation,
            _ => Kind::Other,
        }
    }
}

/// Fails if a cold or staged row meets `violation`. The scan may skip the rows that do not meet `conditions`.
unsafe fn search(table: Relation, lake: &Lake, violation: *mut Node, conditions: &[*mut Node]) -> Result<()> {
    // SAFETY: the table is open, the snapshot is registered, and the slot has every column that the condition reads. After
    // an error, the rollback of the subtransaction releases the scan and the slot.
    xact::with_newest_snapshot(|snapshot| unsafe {
        let mut used = null_mut();
        pg_sys::pull_varattnos(violation, 1, &raw mut used);
        let request = Request {
            descriptor: (*table).rd_att,
            needs: &|number| {
                pg_sys::bms_is_member(i32::from(number) - pg_sys::FirstLowInvalidHeapAttributeNumber, used)
            },
            conditions,
            parameters: null_mut(),
            snapshot,
            ignores_isolation: true,
            nested: Nested { view: View::new(Some(lake.delta), (*snapshot).curcid, false)?, ..Nested::default() },
        };
        let (estate, slot) = (pg_sys::CreateExecutorState(), pg_sys::table_slot_create(table, null_mut()));
        let (context, test) =
            (pg_sys::MakePerTupleExprContext(estate), pg_sys::ExecPrepareQual(node::list([violation]), estate));
        (*context).ecxt_scantuple = slot;
        let mut rows = ColdScan::open(lake, &request, (*estate).es_query_cxt);
        while rows.next(slot)?.is_some() {
            interrupts::serve();
            if pg_sys::ExecQual(test, context) {
                return Err(Error::value("23514", "a row violates a constraint, or has a long value for an index"));
            }
            pg_sys::MemoryContextReset((*context).ecxt_per_tuple_memory);
        }
        rows.close();
        pg_sys::ExecDropSingleTupleTableSlot(slot);
        pg_sys::FreeExecutorState(estate);
        Ok(())
    })
}
