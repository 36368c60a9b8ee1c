//! Evaluates an expression on the cold rows, of which it reads only the columns that the expression needs.

use pgrx::pg_sys;

use crate::{
    delta::bulk::View,
    error::Result,
    fdw::Nested,
    pg::{
        gate::Unprivileged,
        handles::Rel,
        interrupts, node,
        tree::{Tree, Walk},
        xact,
    },
    table::{cold_reader::ColdReader, lake::Lake, scan::cold_scan::Request},
};

/// Whether a cold or staged row passes `test`. The scan may skip the rows that do not meet `conditions`.
pub fn has_row(table: Rel<'_>, lake: &Lake, test: Tree, conditions: &[Tree]) -> Result<bool> {
    xact::with_newest_snapshot(|snapshot| {
        let used = test.own_nodes::<pg_sys::Var>();
        let view = View::new(Some(lake.delta), snapshot, false)?;
        let request = Request {
            needs: &|number| used.iter().any(|column| [0, number].contains(&column.varattno())),
            conditions,
            nested: Nested { view, needs_only_values: true, ..Nested::default() },
            ..Request::all(table, snapshot)
        };
        let mut rows = ColdReader::open((table, lake), &request);
        // SAFETY: the slot has every column that the expression reads, and the executor checks their types. After an error,
        // the rollback releases the scan and the executor.
        let is_found = Unprivileged::enter_for(table, |token| unsafe {
            let estate = pg_sys::CreateExecutorState();
            let (context, test) = (
                pg_sys::MakePerTupleExprContext(estate),
                token.prepare_conditions(node::list([test.as_ptr()]), estate),
            );
            (*context).ecxt_scantuple = rows.row().as_ptr();
            let mut is_found = false;
            while !is_found && rows.next()?.is_some() {
                interrupts::serve();
                is_found = pg_sys::ExecQual(test, context);
                pg_sys::MemoryContextReset((*context).ecxt_per_tuple_memory);
            }
            pg_sys::FreeExecutorState(estate);
            Result::Ok(is_found)
        })?;
        rows.close();
        Ok(is_found)
    })
}
