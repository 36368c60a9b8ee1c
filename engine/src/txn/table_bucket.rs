//! Keeps the metadata of a table in Amazon S3 Tables below that service's limit.
//!
//! Its REST endpoint refuses every request for a table whose metadata exceeds 50 MB, including the one that would expire
//! snapshots. Such a table has no history files, so each commit of the recovery window adds about 700 bytes.

use coldfront_core::frame::Failure;
use coldfront_core::ident::TableRef;
use coldfront_core::sqlstate;
use coldfront_lake::store::ObjectUrl;
use iceberg::spec::TableMetadata;

use crate::error::failure;

/// Writes are refused at this many snapshots, which leaves room for the commits of maintenance.
const SNAPSHOTS_MAX: usize = 50_000;
/// `check()` warns at this many.
const SNAPSHOTS_WARNING: usize = SNAPSHOTS_MAX / 2;

pub fn require_room(table: &TableRef, metadata: &TableMetadata) -> Result<(), Failure> {
    require_fewer_than(SNAPSHOTS_MAX, table, metadata)
}

pub fn require_ample_room(table: &TableRef, metadata: &TableMetadata) -> Result<(), Failure> {
    require_fewer_than(SNAPSHOTS_WARNING, table, metadata)
}

fn require_fewer_than(limit: usize, table: &TableRef, metadata: &TableMetadata) -> Result<(), Failure> {
    let count = metadata.snapshots().len();
    if count < limit || !ObjectUrl::parse(metadata.location()).is_managed() {
        return Ok(());
    }
    let message = format!(
        "Iceberg table {table} has {count} snapshots, and a table in S3 Tables takes no writes at {SNAPSHOTS_MAX}"
    );
    let hint = "Increase coldfront.drain_ms or shorten coldfront.recovery_window, and run coldfront-compactor expire.";
    Err(Failure { hint: Some(hint.to_owned()), ..failure(sqlstate::CONFIGURATION_LIMIT, message) })
}
