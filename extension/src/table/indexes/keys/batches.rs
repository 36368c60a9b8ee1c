//! Looks up the keys of many new rows with one request, so that the check of each row [knows](Known) its key to be absent.
//!
//! Nothing is decided here, so errors and waits still belong to their rows. Keys with expressions are left out, because
//! evaluating one early could fail.

use std::rc::Rc;

use coldfront_core::index::seek::Seek;
use pgrx::pg_sys::{self, Datum, Node, Relation, TupleTableSlot};

use super::{
    known::{ABSENT_MAX, Known},
    lake_state::LakeState,
    probe,
};
use crate::{
    catalog::{real_tables, table_changes},
    error::Result,
    pg::{catalog, memory::in_temporary_context, node},
    table::{index_key::Key, indexes::ranges, lake::Lake},
};

/// Fewer rows seldom have two keys that pass the filters.
const ROWS_MIN: usize = 8;

/// Returns an attribute of a row, unless it is NULL or not known yet.
type Values<'a> = &'a dyn Fn(usize, i16) -> Option<Datum>;

/// Prepares for the rows that COPY has buffered.
///
/// # Safety
/// The table is open, and the slots have its row type.
pub unsafe fn of_slots(table: Relation, slots: &[*mut TupleTableSlot]) -> Result<()> {
    // SAFETY: the rows have each attribute of the table.
    unsafe {
        look_up(table, slots.len(), &|row, attribute| {
            let mut is_null = false;
            Some(pg_sys::slot_getattr(slots[row], attribute.into(), &raw mut is_null)).filter(|_| !is_null)
        })
    }
}

/// Prepares for the rows of INSERT … VALUES.
///
/// # Safety
/// The node is initialized.
pub unsafe fn of_values(writer: &pg_sys::ModifyTableState) -> Result<()> {
    // SAFETY: each cast follows a check of the tag, and the source of an INSERT has an output for each attribute.
    unsafe {
        let source = node::cast::<pg_sys::ValuesScan>((*writer.ps.lefttree).plan);
        let Some(source) = source.filter(|_| writer.operation == pg_sys::CmdType::CMD_INSERT) else { return Ok(()) };
        let (table, estate) = ((*writer.resultRelInfo).ri_RelationDesc, &*writer.ps.state);
        let may_change_keys = (*table).trigdesc.as_ref().is_some_and(|triggers| triggers.trig_insert_before_row);
        let is_explained = estate.es_top_eflags as u32 & pg_sys::EXEC_FLAG_EXPLAIN_ONLY != 0;
        if !real_tables::is_real(table) || may_change_keys || is_explained || !(*source).scan.plan.qual.is_null() {
            return Ok(());
        }
        let outputs = node::members::<pg_sys::TargetEntry>((*source).scan.plan.targetlist);
        let rows = node::members::<pg_sys::List>((*source).values_lists);
        look_up(table, rows.len(), &|row, attribute| {
            let output = node::unlabeled((**outputs.get(attribute as usize - 1)?).expr.cast());
            let value = match node::cast::<pg_sys::Var>(output) {
                Some(var) => {
                    pg_sys::list_nth(rows[row], Some(i32::from((*var).varattno) - 1).filter(|at| *at >= 0)?).cast()
                }
                None => output,
            };
            constant(node::unlabeled(value), estate.es_param_list_info)
        })
    }
}

unsafe fn constant(value: *mut Node, parameters: pg_sys::ParamListInfo) -> Option<Datum> {
    // SAFETY: each cast follows a check of the tag, and a list without a hook has all its values.
    unsafe {
        if let Some(constant) = node::cast::<pg_sys::Const>(value) {
            return (!(*constant).constisnull).then(|| (*constant).constvalue);
        }
        let wanted = &*node::cast::<pg_sys::Param>(value)?;
        let is_external = wanted.paramkind == pg_sys::ParamKind::PARAM_EXTERN;
        let list = parameters.as_ref().filter(|list| is_external && list.paramFetch.is_none())?;
        let found = list.params.as_slice(list.numParams as usize).get(wanted.paramid as usize - 1)?;
        (!found.isnull && found.ptype == wanted.paramtype).then_some(found.value)
    }
}

unsafe fn look_up(table: Relation, rows: usize, values: Values) -> Result<()> {
    if rows < ROWS_MIN {
        return Ok(());
    }
    // SAFETY: each relation is open while it is used. The executor takes the same lock on the indexes.
    in_temporary_context(|| unsafe {
        let Some(lake) = Lake::of(table)?.filter(|lake| !table_changes::is_changing(lake.table)) else { return Ok(()) };
        node::oids(pg_sys::RelationGetIndexList(table)).into_iter().try_for_each(|oid| {
            catalog::with_relation(oid, pg_sys::RowExclusiveLock, |index| {
                let form = &*(*index).rd_index;
                let key = Key { table, index, values: vec![None; form.indnkeyatts as usize] };
                // A row that a partial index leaves out must not depend on the engine.
                let is_checked = form.indisunique
                    && form.indisready
                    && !form.indisexclusion
                    && !key.attributes().contains(&0)
                    && pg_sys::RelationGetIndexPredicate(index).is_null();
                if is_checked { look_up_in(&lake, key, rows.min(ABSENT_MAX), values) } else { Ok(()) }
            })
        })
    })
}

/// If the first key is beyond all cold keys, the others probably are too, and the batch is skipped.
unsafe fn look_up_in(lake: &Rc<Lake>, mut key: Key, rows: usize, values: Values) -> Result<()> {
    let load = |key: &mut Key, row| {
        (0..key.values.len()).all(|at| {
            key.values[at] = values(row, key.attributes()[at]);
            key.values[at].is_some()
        })
    };
    // SAFETY: both relations are open, and the values have the types of their attributes.
    unsafe {
        if !(0..rows).any(|row| load(&mut key, row)) || key.is_beyond(lake)? {
            return Ok(());
        }
        Known::with(lake, key.index, LakeState::of(lake)?, |known| {
            if !known.encode(&key.values) || known.is_out_of_bounds() {
                return Ok(());
            }
            let (rows_max, scanned_us, mut absent) = (rows as u32, known.scanned_us, Vec::new());
            let mut request = Seek { rows_max, rows_per_range_max: 1, scanned_us, ..Seek::default() };
            for row in 0..rows {
                if load(&mut key, row) && known.encode(&key.values) {
                    match known.is_absent() {
                        true => absent.push(known.key.clone()),
                        false => request.ranges.push(ranges::with_prefix(known.key.clone())),
                    }
                }
            }
            if !request.ranges.is_empty() {
                let reply = probe::with_reader((lake, &key), false, false, |reader| reader.seek(&mut request))?;
                let outcomes = request.ranges.into_iter().zip(reply.unwrap_or_default().1);
                let empty = outcomes.filter(|(_, found)| found.rows.is_empty() && found.resume.is_none());
                absent.extend(empty.map(|(range, _)| range.low));
            }
            known.note_absent(lake, absent)
        })
    }
}
