//! Looks up the keys of many new rows with one request, so that the check of each row [knows](Known) its key to be absent.
//! ON CONFLICT also learns which rows have the others.
//!
//! Nothing is decided here, so errors and waits still belong to their rows. Keys with expressions are left out, because
//! evaluating one early could fail.

use std::{collections::HashMap, rc::Rc};

use coldfront_core::index::seek::Seek;
use pgrx::pg_sys::{self, Datum};

use super::{
    known::{ABSENT_MAX, Known},
    lake_state::LakeState,
    probe,
};
use crate::{
    catalog::{real_tables, table_changes},
    error::Result,
    pg::{
        catalog,
        handles::{OwnedSlot, Rel, Slot},
        memory::in_temporary_context,
        tree::Tree,
        triggers,
    },
    table::{access::old_rows, index_key::Key, indexes::ranges, lake::Lake},
};

/// Fewer rows seldom have two keys that pass the filters.
const ROWS_MIN: usize = 8;

/// A key has several entries only until its deleted rows are drained.
const ENTRIES_PER_KEY_MAX: u32 = 4;

/// The rows that have some encoded keys in one state. Their IDs last only as long as the transaction.
#[derive(Default)]
pub struct Conflicts {
    state: LakeState,
    ids: HashMap<Vec<u8>, Vec<u64>>,
}

/// Returns an attribute of a row, unless it is NULL or not known yet.
type Values<'a> = &'a dyn Fn(usize, i16) -> Option<Datum>;

/// Prepares for the rows that COPY has buffered.
///
/// # Safety
/// The slots have the table's row type.
pub unsafe fn of_slots(table: Rel<'_>, slots: &[Slot<'_>]) -> Result<()> {
    // SAFETY: the values of the slots have the types of the table's attributes.
    unsafe { look_up(table, slots.len(), &|row, attribute| slots[row].column(attribute)) }
}

/// Prepares for the rows of INSERT … VALUES.
pub fn of_values(writer: Tree<pg_sys::ModifyTableState>) -> Result<()> {
    let (plan, estate) = (writer.plan_state().outer().plan(), writer.plan_state().estate());
    let source = plan.downcast::<pg_sys::ValuesScan>().filter(|_| writer.operation() == pg_sys::CmdType::CMD_INSERT);
    let Some(source) = source else { return Ok(()) };
    let table = writer.first_target().relation();
    let may_change_keys = triggers::of(table).is_some_and(|triggers| triggers.trig_insert_before_row);
    let is_explained = estate.top_eflags() as u32 & pg_sys::EXEC_FLAG_EXPLAIN_ONLY != 0;
    if !real_tables::is_real(table) || may_change_keys || is_explained || !plan.qual().is_empty() {
        return Ok(());
    }
    let (outputs, rows) = (plan.targetlist(), source.values_lists());
    let value = |row, attribute: i16| {
        let output = outputs.get(attribute as usize - 1)?.expr().unlabeled();
        let value = match output.downcast::<pg_sys::Var>() {
            Some(var) => rows.at(row).as_list()?.at(usize::try_from(var.varattno() - 1).ok()?),
            None => output,
        };
        constant(value.unlabeled(), estate)
    };
    // SAFETY: the source of an INSERT has an output of the right type for each attribute.
    unsafe { look_up(table, rows.len(), &value) }
}

fn constant(value: Tree, estate: Tree<pg_sys::EState>) -> Option<Datum> {
    if let Some(constant) = value.downcast::<pg_sys::Const>() {
        return constant.datum();
    }
    let wanted = value.downcast::<pg_sys::Param>().filter(|it| it.paramkind() == pg_sys::ParamKind::PARAM_EXTERN)?;
    // SAFETY: the executor's list is null or valid, and one without a hook has all its values.
    let all = unsafe {
        let list = estate.parameters().as_ref().filter(|list| list.paramFetch.is_none())?;
        list.params.as_slice(list.numParams as usize)
    };
    let found = all.get(wanted.paramid() as usize - 1)?;
    (!found.isnull && found.ptype == wanted.paramtype()).then_some(found.value)
}

unsafe fn look_up(table: Rel<'_>, rows: usize, values: Values) -> Result<()> {
    if rows < ROWS_MIN {
        return Ok(());
    }
    let look_up = || {
        let Some(lake) = Lake::of(table)?.filter(|lake| !table_changes::is_changing(lake.table)) else { return Ok(()) };
        // The executor takes the same lock on the indexes.
        table.indexes().into_iter().try_for_each(|oid| {
            catalog::with_relation(oid, pg_sys::RowExclusiveLock, |index| {
                let form = index.index_form();
                let key = Key { table, index, values: vec![None; form.key_count] };
                // A row that a partial index leaves out must not depend on the engine.
                let is_checked = form.is_unique
                    && form.is_ready
                    && !form.is_exclusion
                    && !key.attributes().contains(&0)
                    && index.index_predicate().is_empty();
                // SAFETY: the values have the types of their attributes.
                if is_checked { unsafe { look_up_in(&lake, key, rows.min(ABSENT_MAX), values) } } else { Ok(()) }
            })
        })
    };
    // SAFETY: what is learned about the keys is kept in Rust's memory.
    unsafe { in_temporary_context(look_up) }
}

/// If the first key is beyond all cold keys, the others probably are too, and the batch is skipped.
unsafe fn look_up_in(lake: &Rc<Lake>, mut key: Key, rows: usize, values: Values) -> Result<()> {
    let load = |key: &mut Key, row| {
        (0..key.values.len()).all(|at| {
            key.values[at] = values(row, key.attributes()[at]);
            key.values[at].is_some()
        })
    };
    // SAFETY: the values have the types of their attributes.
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

/// Returns what [`probe::rows`] would, or `None` if that has to be asked. For a key that is not known, `upcoming` may supply
/// the values of each key column in some rows, whose conflicts then replace the known ones.
///
/// # Safety
/// All values have the types of their key columns, and the current memory context is temporary.
pub unsafe fn conflicts(
    (lake, key, state): (&Rc<Lake>, &Key, LakeState),
    is_for_write: bool,
    conflicts: &mut Conflicts,
    upcoming: impl FnOnce() -> Option<Vec<Vec<Option<Datum>>>>,
) -> Result<Option<Vec<u64>>> {
    probe::refuse_changing_columns(lake)?;
    // SAFETY: the values have the types of the key columns, and the slot has the table's row type.
    Known::with(lake, key.index, state, |known| unsafe {
        if !known.index.as_ref().is_some_and(|index| index.is_exact) || !known.encode(&key.values) {
            return Ok(None);
        }
        if let Some(ids) = conflicts.ids.get(&known.key).filter(|_| conflicts.state == state) {
            return Ok(Some(ids.clone()));
        }
        if known.is_absent() {
            return Ok(Some(Vec::new()));
        }
        let Some(columns) = upcoming() else { return Ok(None) };
        let (own, scanned_us) = (known.key.clone(), known.scanned_us);
        let mut request = Seek { rows_per_range_max: ENTRIES_PER_KEY_MAX, scanned_us, ..Seek::default() };
        for row in 0..columns[0].len() {
            let values = Vec::from_iter(columns.iter().map(|column| column[row]));
            if !values.contains(&None) && known.encode(&values) && !known.is_absent() {
                request.ranges.push(ranges::with_prefix(known.key.clone()));
            }
        }
        if request.ranges.first().is_none_or(|first| first.low != own) {
            return Ok(None);
        }
        request.rows_max = request.ranges.len() as u32 * ENTRIES_PER_KEY_MAX;
        let slot = OwnedSlot::for_table(key.table);
        let found = probe::with_reader((lake, key), is_for_write, is_for_write, |reader| {
            let Some((rows, found)) = reader.seek(&mut request)? else { return Ok(None) };
            let mut keep = |row: &usize| -> Result<u64> {
                if is_for_write {
                    old_rows::remember(reader.store(&rows, *row, slot.get()), slot.get(), true)?;
                }
                Ok(rows.id(*row))
            };
            let mut ids = HashMap::with_capacity(found.len());
            for (range, found) in request.ranges.iter().zip(found).filter(|(_, found)| found.resume.is_none()) {
                ids.insert(range.low.clone(), found.rows.iter().map(&mut keep).collect::<Result<Vec<_>>>()?);
            }
            Ok(Some(ids))
        })?;
        *conflicts = Conflicts { state, ids: found.unwrap_or_default() };
        let absent = conflicts.ids.iter().filter(|(_, ids)| ids.is_empty());
        known.note_absent(lake, absent.map(|(key, _)| key.clone()).collect())?;
        Ok(conflicts.ids.get(&own).cloned())
    })
}
