//! Detects that the database comes from a backup of release 0.2.0 whose undrained rows the original has drained since.
//! Those drains have no stamps, so the commit protocol cannot stop before them. See `sql/legacy/drains.sql`.

use std::{cell::RefCell, collections::HashSet};

use coldfront_core::{ident::TableRef, sqlstate};
use pgrx::{Spi, pg_sys};

use super::search;
use crate::{
    catalog::{embedded, lake_state},
    error::{Error, Result},
    pg::{catalog, privilege},
};

thread_local! {
    static CHECKED: RefCell<HashSet<pg_sys::Oid>> = RefCell::default();
}

pub fn refuse_drained_rows(table: &TableRef, foreign_table: pg_sys::Oid, delta: pg_sys::Oid) -> Result<()> {
    if embedded::is_used() || CHECKED.with_borrow(|checked| checked.contains(&delta)) {
        return Ok(());
    }
    let query = "SELECT coldfront._lacks_legacy_drain($1)";
    let ask = || Spi::connect(|client| client.select(query, None, &[table.to_string().into()])?.first().get_one());
    let has_committed = lake_state::newest(table)?.is_some_and(|row| row.state.metadata.is_some());
    if !has_committed && search::has_stored_rows(delta) && privilege::as_bootstrap_superuser(ask) == Ok(Some(true)) {
        let relation = catalog::cold_table(foreign_table).relation;
        return Err(Error::refused(
            sqlstate::NOT_IN_PREREQUISITE_STATE,
            format!("coldfront: undrained rows of {relation} are already in the lake"),
            "Recover the server up to the end of its WAL. If it replaces the original, call coldfront.take_over() to \
             set these rows aside and continue from the lake's state.",
        ));
    }
    CHECKED.with_borrow_mut(|checked| checked.insert(delta));
    Ok(())
}
