//! Asks the other databases of the cluster to stop using the files of a table. See `sql/lake/local_copies.sql`.
//!
//! Each gets a worker as in a [census](super::census), until it has been found to own all its tables. From then on, it
//! gets one only for a table that it may have.

use std::{collections::BTreeSet, time::Duration};

use pgrx::{Spi, pg_guard, pg_sys, spi};

use super::{
    attempt::{Steps, try_transaction},
    census, sweep, unused,
};
use crate::{
    catalog::installation,
    pg::{catalog, process},
};

const NEEDS_UPDATE: &str = "it needs ALTER EXTENSION coldfront UPDATE";
const IN_USE: &str = "it is in use";
const STEP_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3600);

/// The two templates that initdb makes precede the database `postgres`, which can be the original of a copy. A worker in
/// one of them would delay CREATE DATABASE.
fn may_share_tables(database: pg_sys::Oid) -> bool {
    const POSTGRES_DATABASE: u32 = 5;
    database.to_u32() >= POSTGRES_DATABASE
}

/// Returns the name of a database that may still need the files, and the cause. A worker that takes longer than `limit`
/// goes on alone.
pub fn ask(request: &str, limit: Duration) -> Option<(String, String)> {
    let mut asked = BTreeSet::from([process::database().to_u32()]);
    let mut failure = None;
    let parsed: serde_json::Value = serde_json::from_str(request).unwrap_or_default();
    // The list is read again each time, because a copy may have been copied or dropped before its turn.
    loop {
        let databases = sweep::databases();
        let name_of = |oid| databases.values().find(|(other, _)| *other == oid).map(|(_, name)| name.clone());
        if let Some((oid, cause)) = failure.take()
            && let Some(name) = name_of(oid)
        {
            return Some((name, cause));
        }
        let is_open = |oid: &pg_sys::Oid| may_share_tables(*oid) && !asked.contains(&oid.to_u32());
        let open = databases.values().map(|(oid, _)| *oid).filter(is_open).collect();
        let next = *unused::without_strangers(open, parsed["uuid"].as_str()).first()?;
        asked.insert(next.to_u32());
        failure = census::ask(next, "coldfront_copy_main", request, limit).err().map(|cause| (next, cause));
    }
}

#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn coldfront_copy_main(database: pg_sys::Datum) {
    census::answer(|request| {
        let mut requested = Ok(Vec::new());
        unused::note_owner_if(|| {
            census::connect(database);
            let examined = try_transaction(|| examine(request));
            let owns_all = matches!(examined, Ok((true, _)));
            requested = examined.map(|(_, requested)| requested);
            owns_all
        });
        requested.and_then(|tables| tables.iter().try_for_each(|table| separate(table, request))).err()
    });
}

/// Tells a database the new owner of a table, which makes a former one a copy like any other. Returns why that has failed if it has.
pub fn tell_former_owner(database: pg_sys::Oid, request: &str) -> Option<String> {
    let database = unused::without_unused(vec![database]).pop().filter(|oid| may_share_tables(*oid))?;
    census::ask(database, "coldfront_former_owner_main", request, Duration::MAX).err()
}

#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn coldfront_former_owner_main(database: pg_sys::Datum) {
    census::answer(|request| {
        census::connect(database);
        let note = || match has_tokens() {
            true if installation::is_current() => {
                Spi::run_with_args("SELECT coldfront._note_new_owner($1::jsonb)", &[request.into()]).map(|()| true)
            }
            is_outdated => Ok(!is_outdated),
        };
        let noted = try_transaction(note);
        unused::forget();
        noted.and_then(|is_noted| is_noted.then_some(()).ok_or_else(|| NEEDS_UPDATE.into())).err()
    });
}

/// Without the extension, a schema of its name could belong to anybody.
fn has_tokens() -> bool {
    let tokens = catalog::relation_oid("coldfront", "lake_token");
    tokens != 0 && catalog::is_extension_member(pg_sys::RelationRelationId, tokens.into())
}

/// Notes the UUIDs of this database's tables. Returns whether it has recorded itself as the owner of all, and its names
/// for the requested one.
fn examine(request: &str) -> spi::Result<(bool, Vec<String>)> {
    if !has_tokens() {
        return Ok((true, Vec::new()));
    }
    Spi::connect(|client| {
        // An update can change the records.
        let (mut owns_all, mut requested) = (installation::is_current(), Vec::new());
        for row in client.select(include_str!("../../sql/query/shared_tables.sql"), None, &[request.into()])? {
            if let Some(uuid) = row.get::<String>(1)? {
                unused::note_table(&uuid);
            }
            owns_all &= row.get(2)? != Some(true);
            requested.extend(row.get::<String>(3)?);
        }
        Ok((owns_all, requested))
    })
}

/// Runs the steps of `_separate_table()`, each in a transaction that gives way to the sessions of this database.
fn separate(table: &str, request: &str) -> Result<(), String> {
    if !try_transaction(|| Ok(installation::is_current()))? {
        return Err(NEEDS_UPDATE.into());
    }
    let steps = Steps::new(STEP_TIMEOUT);
    let arguments = || [table.into(), request.into()];
    let is_shared = || Spi::get_one_with_args("SELECT coldfront._is_left_to_neighbor($1, $2::jsonb)", &arguments());
    if steps.run(is_shared).ok_or(IN_USE)?? != Some(true) {
        return Ok(());
    }
    let copy = || Spi::get_one_with_args::<String>("SELECT coldfront._separate_table($1, $2::jsonb)", &arguments());
    if let Some(new) = steps.run(copy).ok_or(IN_USE)?? {
        let rename =
            || Spi::run_with_args("SELECT coldfront._keep_lake_name($1, $2)", &[new.as_str().into(), table.into()]);
        steps.attempt("give a copied table its former name in the lake", rename);
    }
    Ok(())
}
