//! Sends the cold rows that a restore copies into a table straight to data files.
//!
//! A bulk write would keep a copy of them in a temporary file, and leaves those of a table that is tiered by rows to the
//! archiver. Either way, the restore would need the space that the table would take as a heap.

use std::{cell::RefCell, rc::Rc};

use coldfront_core::sqlstate;
use pgrx::{
    Spi,
    pg_sys::{self},
};

use crate::{
    catalog::{row_cutoff::RowCutoff, tier_tree::Cutoff},
    convert::storable,
    delta::bulk::consumers,
    error::{Error, Result},
    pg::{
        catalog,
        handles::{Rel, Slot},
        memory::in_temporary_context,
        privilege, replication, xact,
    },
    table::lake::Lake,
    txn::row_sender::{ModifyKind, RowSender},
};

/// The tables into which one COPY has inserted. A table without a target needs its rows in the heap part.
#[derive(Default)]
pub(super) struct RestoredRows(RefCell<Vec<(pg_sys::Oid, Option<Target>)>>);

struct Target {
    sender: RowSender,
    /// How many more rows stay hot, if the table has no time column. A dump begins with the hot rows, and its label has
    /// about their number.
    hot_rows: i64,
}

impl RestoredRows {
    /// Sends the cold rows among `slots`, moves them to its front and returns their number. Returns `None` if the table's
    /// rows must be inserted as usual, which `may_bypass` can demand.
    ///
    /// # Safety
    /// `lake` belongs to the table, and the slots have its row type.
    pub unsafe fn take(
        &self,
        (table, lake): (Rel<'_>, &Rc<Lake>),
        slots: &mut [Slot<'_>],
        may_bypass: impl FnOnce() -> bool,
    ) -> Result<Option<usize>> {
        let mut tables = self.0.borrow_mut();
        if tables.iter().all(|(known, _)| *known != lake.table) {
            tables.push((lake.table, may_bypass().then(|| target(table, lake)).transpose()?.flatten()));
        }
        let Some((_, Some(Target { sender, hot_rows }))) = tables.iter_mut().find(|(known, _)| *known == lake.table)
        else {
            return Ok(None);
        };
        let mut taken = 0;
        for at in 0..slots.len() {
            // A hot tier keeps the rows that the lake cannot store, as it does in an archive pass.
            // SAFETY: the answer is a boolean.
            let is_storable = || unsafe { in_temporary_context(|| storable::check(table, slots[at]).is_ok()) };
            *hot_rows = hot_rows.saturating_sub(1);
            let is_due = |cutoff: RowCutoff| cutoff.time().map_or(*hot_rows < 0, |time| time.is_above(slots[at]));
            if !lake.keeps_hot_rows || (!lake.is_hidden && lake.row_cutoff.is_some_and(is_due) && is_storable()) {
                sender.add(slots[at]).map_err(|error| error.on_relation(&lake.cold.relation))?;
                slots.swap(taken, at);
                taken += 1;
            }
        }
        Ok(Some(taken))
    }

    /// Adds the rows to their Iceberg tables.
    pub fn finish(&self, command: u32) -> Result<()> {
        for Target { mut sender, .. } in self.0.take().into_iter().filter_map(|(_, target)| target) {
            sender.finish(command).map_err(|error| error.on_relation(&sender.plan.relation))?;
        }
        Ok(())
    }
}

/// Returns `None` unless a label has created the table.
fn labeled_hot_rows(lake: &Lake) -> Result<Option<i64>> {
    // A database that has not been updated lacks the function.
    if catalog::installed_function(c"_labeled_hot_rows", &[pg_sys::OIDOID]).is_none() {
        return Ok(None);
    }
    let query = "SELECT coldfront._labeled_hot_rows($1)";
    let ask = || Spi::connect(|client| client.select(query, None, &[lake.foreign_table.into()])?.first().get_one());
    let found = privilege::as_bootstrap_superuser(ask);
    found.map_err(|error| Error::value(sqlstate::INTERNAL, error.to_string()))
}

/// Takes the locks of a writer. Returns `None` if the rows belong in the heap part, or another session could need them there.
fn target(table: Rel<'_>, lake: &Rc<Lake>) -> Result<Option<Target>> {
    // The rows stay out of sight until the statement ends, so a trigger that limits a writer would miss them. Any role can
    // imitate a restore.
    let is_owner = privilege::owns_relation(table.oid(), privilege::current_user()) || privilege::is_administrator();
    if !is_owner {
        return Ok(None);
    }
    let Some(hot_rows) = labeled_hot_rows(lake)? else { return Ok(None) };
    // With an ID, PostgreSQL's commit record decides the outcome for both tiers, and new slots wait for it.
    xact::current_id();
    if xact::uses_transaction_snapshot() || !consumers::permit_bypass(lake.table, ModifyKind::Insert) {
        return Ok(None);
    }
    lake.lock_to_insert(table, true)?;
    replication::log_bypass(&lake.cold.relation);
    let mut sender = RowSender::of_table(lake.cold.clone(), table)?;
    lake.count(0, 0);
    sender.archived_by = Cutoff::key_name(lake.table);
    Ok(Some(Target { sender, hot_rows }))
}
