//! The functions through which `index_status`, `prewarm()`, `check()` and the compactor reach the indexes of cold rows.

use std::time::{Duration, Instant};

use coldfront_core::{
    index::requests::{Build, Coverage},
    sqlstate,
};
use pgrx::{
    JsonB, pg_extern,
    pg_sys::{self, Oid},
};
use serde_json::{Value, json};

use crate::{
    catalog::registry::parse_table_ref,
    ddl::lake_changes::cold_constraints,
    error::{Error, OrRaise, Result},
    pg::{
        catalog,
        deadline::{Share, watch},
        privilege, user_code, xact,
    },
    table::indexes::{
        description::Indexes,
        foreign_rows,
        upkeep::{
            self, IndexedTable, attempt,
            preparation::{self, Wanted},
        },
    },
};

#[pg_extern]
fn _describe_index(index: Oid, wait_ms: i32) -> JsonB {
    let limit = Duration::from_millis(wait_ms.unsigned_abs().into());
    // The time that an index takes to load must not count as a delay of the lake.
    let described = attempt(None, || IndexedTable::for_report(index)).and_then(|opened| match opened {
        Ok(table) => {
            let began = Instant::now();
            attempt(Some(limit), || report_on(table, index, Build::No)).or_else(|cause| match began.elapsed() < limit {
                true => Err(cause),
                false => Ok(json!({"state": "unknown", "reason": cause, "is_late": true})),
            })
        }
        Err(cause) => Ok(json!({"state": "not examined", "reason": cause})),
    });
    JsonB(described.unwrap_or_else(|cause| unknown(&cause)))
}

#[pg_extern]
fn _would_cover(index: Oid) -> bool {
    let table = table_of(index);
    catalog::with_relation(table, pg_sys::AccessShareLock, |opened| {
        let describe = || catalog::with_relation(index, pg_sys::AccessShareLock, |it| Indexes::would_cover(opened, it));
        // Loading an index folds the constants of its expressions, which runs the owner's functions.
        privilege::as_restricted_owner(catalog::owner(table), describe)
    })
}

#[pg_extern]
fn _prewarm_index(index: Oid) -> JsonB {
    JsonB(report(index, Build::Prewarm).or_raise())
}

#[pg_extern]
fn _prepare_indexes(table: Oid, with_keys: bool) -> bool {
    let wanted = match with_keys {
        _ if xact::is_on_standby() => Wanted::All,
        true => Wanted::ScannedOrUnique,
        false => Wanted::Scanned,
    };
    preparation::start(table, wanted)
}

#[pg_extern]
fn _verify_index(index: Oid) {
    // The search for duplicates evaluates the index's expressions for each row.
    watch::in_report(Share::Unlimited, || user_code::without_false_cancel(|| verify(index)));
}

fn verify(index: Oid) {
    if let Some(table) = IndexedTable::of_index(index).or_raise() {
        table.variants(index).try_for_each(|variant| table.verify(variant)).or_raise();
        if cold_constraints::has_duplicates(table_of(index), index) {
            let hint = "Another program may have added rows. Find them with GROUP BY on the key, and delete them.";
            Error::refused("23505", "coldfront: the table has rows that violate the index".to_owned(), hint).raise();
        }
    }
}

#[pg_extern]
fn _duplicate_in_files(index: Oid, files: Vec<String>) -> Option<String> {
    foreign_rows::find_duplicate(table_of(index), index, files).or_raise()
}

#[pg_extern]
fn _expect_files(table_ref: &str, files: JsonB) {
    let invalid =
        |cause| Error::value(sqlstate::INVALID_PARAMETER, format!("coldfront: invalid list of files: {cause}"));
    upkeep::expect(parse_table_ref(table_ref), serde_json::from_value(files.0).map_err(invalid).or_raise()).or_raise();
}

fn table_of(index: Oid) -> Oid {
    catalog::table_of_index(index).unwrap_or_else(|| pgrx::error!("cache lookup failed for index {}", index.to_u32()))
}

fn unknown(reason: &str) -> Value {
    json!({"state": "unknown", "reason": reason})
}

fn report(index: Oid, build: Build) -> Result<Value> {
    report_on(IndexedTable::of_index(index)?, index, build)
}

/// The state is that of the least covered variant in use, because each is built only if a statement wants it.
fn report_on(table: Option<IndexedTable>, index: Oid, build: Build) -> Result<Value> {
    let Some(table) = table else { return Ok(unknown("the table is being changed")) };
    let all: Vec<_> = table.variants(index).map(|variant| table.cover(variant, build)).collect::<Result<_>>()?;
    let missing = |it: &Coverage| it.uncovered.iter().map(|(_, rows)| rows).sum::<u64>();
    let in_use = all.iter().filter(|it| it.last_used.is_some());
    let Some(least) = in_use.max_by_key(|it| missing(it)).or(all.first()) else {
        return Ok(json!({"state": "unsupported", "reason": "this kind of index cannot cover cold rows"}));
    };
    let covered = least.rows.saturating_sub(missing(least));
    let state = match covered {
        _ if all.iter().any(|it| it.is_building) => "building",
        _ if least.uncovered.is_empty() => "ready",
        0 => "not built",
        _ => "partial",
    };
    // Rounding down reserves 100 for all rows.
    let percent = |rows: u64| (1000 * rows).checked_div(least.rows).unwrap_or(1000) as f64 / 10.0;
    let sum = |field: fn(&Coverage) -> u64| all.iter().map(field).sum::<u64>();
    Ok(json!({
        "state": state,
        "percent_covered": percent(covered),
        "percent_copied": percent(least.cached_rows),
        "bytes": sum(|it| it.bytes),
        "last_used": all.iter().filter_map(|it| it.last_used).max(),
        "reason": all.iter().find_map(|it| it.obstacle.as_ref()),
        "lacks_space": all.iter().any(|it| it.lacks_space),
        "omits_searches": table.variants(index).any(|it| it.omits_searches),
        "needs_small_pages": all.iter().any(|it| it.needs_small_pages),
        "evictions": sum(|it| it.evictions),
        "damaged_files": sum(|it| it.damaged_files),
    }))
}
