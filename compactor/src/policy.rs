//! A table's maintenance policy. Precedence: command line, `coldfront.maintenance_config`, table properties, default.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use coldfront_lake::metadata::{FullSchema, columns, hidden, is_tiered_by_rows, now_ms};
use coldfront_lake::order::ascending;
use coldfront_lake::{history, vectors, write};
use iceberg::spec::{Schema, SortField, TableMetadata};

use crate::cli::{PolicyArgs, Task};
use crate::error::{Error, Result};

const TARGET_FILE_BYTES: u64 = 128 * 1024 * 1024;
const MIN_INPUT_FILES: usize = 5;
const DELETE_RATIO: f64 = 0.1;
/// A bucket keeps each replaced file for as long as any backup needs it, so an offloaded file is rewritten later.
const OFFLOADED_DELETE_RATIO: f64 = 0.5;
const DELETE_FILES: usize = 5;
const MANIFESTS_MAX: usize = 20;
const SNAPSHOTS_MIN: usize = 1;
const ORPHAN_AGE_S: f64 = 72.0 * 3600.0;
/// The time in milliseconds since which a table's archived files may be merged, once the recovery window has passed. Tables of
/// earlier releases lack it, because an upgrade must not start to rewrite them.
const CREATED_PROPERTY: &str = "coldfront.merge-archived-files-since";
/// A lower age could remove the uncommitted files of other engines.
const ORPHAN_AGE_MIN_S: f64 = 3600.0;

/// A table's row in coldfront.maintenance_config, and snapshots that other parts of ColdFront still need.
#[derive(Debug, Clone, Default)]
pub struct Configured {
    pub is_tiered_by_partitions: bool,
    pub has_restored_files: bool,
    pub has_other_readers: bool,
    pub is_indexed: bool,
    /// The size from which files go to the table's bucket, if it has one.
    pub offloaded_bytes: Option<u64>,
    pub target_file_bytes: Option<u64>,
    pub small_file_bytes: Option<u64>,
    pub min_input_files: Option<usize>,
    pub delete_ratio: Option<f64>,
    pub delete_files: Option<usize>,
    pub sort_by: Option<Vec<String>>,
    pub manifests_max: Option<usize>,
    pub snapshot_age_s: Option<f64>,
    pub snapshots_min: Option<usize>,
    pub orphan_age_s: Option<f64>,
    pub recovery_window_s: f64,
    pub pins: Vec<i64>,
    /// The schedules in the order of [`Task::ALL`]. The last task follows its policy instead.
    pub schedules: [Option<String>; 5],
}

impl Configured {
    pub fn schedule(&self, task: Task) -> Option<&str> {
        let at = Task::ALL.iter().position(|t| *t == task)?;
        self.schedules.get(at)?.as_deref()
    }

    /// Splits the configured sort columns into those that exist and those that no longer do.
    pub fn sort_columns(&self, metadata: &TableMetadata) -> (Vec<String>, Vec<String>) {
        let schema = metadata.full_schema();
        self.sort_by.iter().flatten().cloned().partition(|name| sort_field(&schema, name).is_some())
    }
}

/// Returns the ID of a sort key, which has the name of its column in PostgreSQL or of its field in Iceberg.
fn sort_field(schema: &Schema, name: &str) -> Option<i32> {
    columns::field_of(schema, name).map(|field| field.id).or_else(|| schema.field_id_by_name(name))
}

#[derive(Debug, Clone, PartialEq)]
pub struct Policy {
    /// Whether large files are rewritten only in proportion to the changes. Frequent runs need this, since every
    /// replaced file is kept for the recovery window.
    pub limits_rewrites: bool,
    /// Whether files of the size that the archiver writes stay as they are. Merging them would double the size of a newly
    /// tiered table for the recovery window.
    pub keeps_archived_files: bool,
    /// Whether such files are merged after all, as soon as they fill a file of the target size.
    pub grows_archived_files: bool,
    /// The table's UUID, if the files without its mark are merged only with each other. A pass can then tell its copies
    /// from the rows of other programs.
    pub separates_files_of: Option<uuid::Uuid>,
    /// Whether those files keep their names, by which a restore has recorded that their rows are copies.
    pub keeps_unmarked_files: bool,
    /// The files up to this sequence number are decoded and written again, whatever their size.
    pub rewrites_up_to: Option<i64>,
    /// The files that were added up to this sequence number have yet to get the table's sort order.
    pub unsorted_up_to: Option<i64>,
    /// These files are written again with the table's current columns.
    pub outdated_files: Arc<HashSet<String>>,
    /// The hidden columns for which no file is rewritten, because no other engine would read them.
    pub unwanted_columns: BTreeSet<i32>,
    /// Whether the table has an index in PostgreSQL, and so needs small pages.
    pub is_indexed: bool,
    pub target_file_bytes: u64,
    pub small_file_bytes: u64,
    pub min_input_files: usize,
    pub delete_ratio: f64,
    /// Files of at least this size need [`OFFLOADED_DELETE_RATIO`] instead.
    pub offloaded_bytes: Option<u64>,
    pub delete_files: usize,
    pub sort_by: Vec<String>,
    /// The sort order of the Iceberg table, which applies if `sort_by` is empty.
    pub table_order: Vec<SortField>,
    pub manifests_max: usize,
    pub snapshot_age: Duration,
    pub snapshots_min: usize,
    pub orphan_age: Duration,
    /// Snapshots that may not expire.
    pub pins: Vec<i64>,
}

impl Policy {
    /// Returns the time of the oldest state that must be kept.
    pub fn horizon_ms(&self, now_ms: i64) -> i64 {
        now_ms.saturating_sub(i64::try_from(self.snapshot_age.as_millis()).unwrap_or(i64::MAX))
    }

    /// Returns the fraction of deleted rows from which a file of this size is rewritten.
    pub fn delete_ratio_for(&self, bytes: u64) -> f64 {
        if self.offloaded_bytes.is_some_and(|least| bytes >= least) {
            OFFLOADED_DELETE_RATIO
        } else {
            self.delete_ratio
        }
    }

    pub fn sorts(&self) -> bool {
        !self.sort_by.is_empty() || !self.table_order.is_empty()
    }

    /// Returns the order of the rows in rewritten files.
    pub fn sort_order(&self, metadata: &TableMetadata) -> Result<Vec<SortField>> {
        if self.sort_by.is_empty() {
            return Ok(self.table_order.clone());
        }
        let fields = self.sort_by.iter().map(|name| {
            let field = sort_field(&metadata.full_schema(), name).map(ascending);
            field.ok_or_else(|| Error::Refused(format!("there is no column \"{name}\" to sort by")))
        });
        vectors::order(metadata).map(Ok).into_iter().chain(fields).collect()
    }

    pub fn new(args: &PolicyArgs, configured: &Configured, metadata: &TableMetadata) -> Result<Self> {
        let property = |name: &str| metadata.properties().get(name).and_then(|value| value.parse::<u64>().ok());
        let target = (args.target_file_bytes.or(configured.target_file_bytes))
            .or_else(|| property("write.target-file-size-bytes"))
            .unwrap_or(TARGET_FILE_BYTES)
            .max(1);
        let small = args.small_file_bytes.or(configured.small_file_bytes).unwrap_or(target / 4 * 3).min(target);
        // On a managed table, the property also selects the snapshots that other engines see. That must not shorten the
        // recovery window.
        let property_min_s = if history::is_managed(metadata) { configured.recovery_window_s } else { 0.0 };
        let snapshot_age_s = (args.older_than_hours.map(|h| h * 3600.0).or(configured.snapshot_age_s))
            .or_else(|| {
                property("history.expire.max-snapshot-age-ms").map(|ms| (ms as f64 / 1000.0).max(property_min_s))
            })
            .unwrap_or(configured.recovery_window_s);
        let snapshots_min = (args.retain_last.or(configured.snapshots_min))
            .or_else(|| property("history.expire.min-snapshots-to-keep").map(|n| n as usize))
            .unwrap_or(SNAPSHOTS_MIN)
            .max(1);
        let min_input_files = args.min_input_files.or(configured.min_input_files).unwrap_or(MIN_INPUT_FILES).max(2);
        // After a point-in-time recovery, the files of the abandoned timeline look like orphans.
        let automatic_orphan_age_s = args.is_automatic.then_some(configured.recovery_window_s.max(ORPHAN_AGE_S));
        let is_tiered = configured.is_tiered_by_partitions || is_tiered_by_rows(metadata);
        let has_own_layout =
            configured.sort_by.is_some() || configured.small_file_bytes.or(configured.target_file_bytes).is_some();
        let fills_columns = !(args.is_automatic || args.is_scheduled)
            || configured.has_other_readers
            || metadata.properties().contains_key(hidden::REQUEST_PROPERTY);
        // An operator's run spares offloaded files too, unless its options ask for something else.
        let has_options = args.small_file_bytes.or(args.target_file_bytes).is_some()
            || args.min_input_files.or(args.delete_files).is_some();
        let spares_bucket = configured.offloaded_bytes.is_some() && !has_options;
        let delete_ratio = args.delete_ratio.or(configured.delete_ratio);
        Ok(Self {
            offloaded_bytes: configured.offloaded_bytes.filter(|_| delete_ratio.is_none()),
            unwanted_columns: if fills_columns { BTreeSet::new() } else { hidden::field_ids(metadata) },
            is_indexed: configured.is_indexed,
            limits_rewrites: args.is_automatic || spares_bucket,
            keeps_archived_files: ((args.is_automatic && is_tiered) || spares_bucket) && !has_own_layout,
            grows_archived_files: property(CREATED_PROPERTY)
                .is_some_and(|ms| (now_ms() as f64 - ms as f64) / 1000.0 > configured.recovery_window_s),
            separates_files_of: configured.is_tiered_by_partitions.then(|| metadata.uuid()),
            keeps_unmarked_files: configured.has_restored_files,
            rewrites_up_to: args.rewrite_all.then(|| metadata.last_sequence_number()),
            unsorted_up_to: property(write::UNSORTED_PROPERTY).filter(|_| !spares_bucket).map(u64::cast_signed),
            outdated_files: Arc::default(),
            target_file_bytes: target,
            small_file_bytes: small,
            min_input_files,
            delete_ratio: delete_ratio.unwrap_or(DELETE_RATIO),
            delete_files: args.delete_files.or(configured.delete_files).unwrap_or(DELETE_FILES).max(1),
            table_order: write::table_order(metadata),
            sort_by: match args.sort_by.is_empty() {
                true => configured.sort_columns(metadata).0,
                false => args.sort_by.clone(),
            },
            manifests_max: args.manifests_max.or(configured.manifests_max).unwrap_or(MANIFESTS_MAX).max(1),
            snapshot_age: age(snapshot_age_s)?,
            snapshots_min,
            orphan_age: age(args.orphan_age_s(configured.orphan_age_s.or(automatic_orphan_age_s))?)?,
            pins: configured.pins.clone(),
        })
    }
}

impl PolicyArgs {
    fn orphan_age_s(&self, configured: Option<f64>) -> Result<f64> {
        let age = self.orphan_age_hours.map(|h| h * 3600.0).or(configured).unwrap_or(ORPHAN_AGE_S);
        if age < ORPHAN_AGE_MIN_S && !self.i_know {
            return Err(Error::usage(
                "an orphan age below one hour can remove files that other engines are still writing: \
                 pass --i-know if there are no other writers",
            ));
        }
        Ok(age)
    }

    /// Validates the options before any table is processed.
    pub fn check(&self) -> Result<()> {
        self.orphan_age_s(None)?;
        for (name, hours) in
            [("--older-than-hours", self.older_than_hours), ("--orphan-age-hours", self.orphan_age_hours)]
        {
            if hours.is_some_and(|h| !h.is_finite() || h < 0.0) {
                return Err(Error::usage(format!("{name} must be a non-negative number of hours")));
            }
        }
        if self.delete_ratio.is_some_and(|ratio| !(ratio > 0.0 && ratio <= 1.0)) {
            return Err(Error::usage("--delete-ratio must be greater than 0 and at most 1"));
        }
        Ok(())
    }
}

/// Converts seconds to an age. Infinity means that nothing is ever old enough.
fn age(seconds: f64) -> Result<Duration> {
    if seconds == f64::INFINITY {
        return Ok(Duration::MAX);
    }
    Duration::try_from_secs_f64(seconds).map_err(|_| Error::usage(format!("{seconds} s is not a valid age")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_orphan_age_needs_confirmation() {
        let mut args = PolicyArgs { orphan_age_hours: Some(0.5), ..PolicyArgs::default() };
        assert!(args.check().unwrap_err().to_string().contains("--i-know"));
        args.i_know = true;
        args.check().unwrap();
        PolicyArgs::default().check().unwrap();
    }
}
