//! Groups the files to rewrite into bins. This module does no I/O.

use std::collections::HashMap;
use std::sync::Arc;

use coldfront_lake::metadata::writable;
use coldfront_lake::order::OrderKey;
use coldfront_lake::parquet::writer::ROW_GROUP_ROWS;

use crate::policy::Policy;
use coldfront_lake::deletes::{Applied, Deletes};
use coldfront_lake::view::{File, Partition, View};

/// The maximum number of files in a bin, which keeps commits small and limits the work lost in a failure.
const BIN_FILES_MAX: usize = 2000;

/// The maximum size of a sorted bin, whose rows are decoded and sorted in memory.
const SORTED_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// With [`Policy::limits_rewrites`], a file is merged only if it is at most this many times as large as all smaller
/// ones together. Each row is then rewritten a logarithmic number of times.
const SIZE_RATIO_MAX: u64 = 4;
/// With [`Policy::limits_rewrites`], each delete file that cannot be merged justifies rewriting this much.
const BYTES_PER_DELETE_FILE: u64 = 256 * 1024;

/// With [`Policy::keeps_archived_files`], a file with this many rows or bytes is merged only to fill a target file.
const FULL_FILE: (u64, u64) = (ROW_GROUP_ROWS as u64, 4 * 1024 * 1024);
/// Files of this size are then merged only if their partition has [`MEDIUM_FILES_MIN`] of them, or if it is
/// [`MEDIUM_SHARE_DIVISOR`] times as large as all of them together. Updated rows collect in such files, which span the whole
/// table, so every query opens each of them.
const MEDIUM_FILE: (u64, u64) = (8192, 512 * 1024);
const MEDIUM_FILES_MIN: usize = 32;
const MEDIUM_SHARE_DIVISOR: u64 = 10;
/// An archived file of this fraction of the target size is not merged at all.
const GROWN_DIVISOR: u64 = 4;

/// Data files of one partition that are merged into one file or a few.
#[derive(Debug)]
pub struct Bin {
    pub partition: Arc<Partition>,
    pub inputs: Vec<Input>,
}

#[derive(Debug)]
pub struct Input {
    pub file: Arc<File>,
    pub deletes: Applied,
}

impl Bin {
    pub fn bytes(&self) -> u64 {
        self.inputs.iter().map(|input| input.file.bytes).sum()
    }

    pub fn records(&self) -> u64 {
        self.inputs.iter().map(|input| input.file.records).sum()
    }

    /// Returns the number of runs of consecutive rows that a rewrite can produce. Each is remembered until the commit.
    pub fn runs_max(&self, policy: &Policy) -> u64 {
        let runs = |input: &Input| match policy.sorts() || !input.deletes.equality.is_empty() {
            true => input.file.records,
            false => input.deletes.rows + 1,
        };
        self.inputs.iter().map(runs).sum()
    }
}

/// Bins, in no particular order.
pub fn bins(view: &View, deletes: &Deletes, policy: &Policy) -> Vec<Bin> {
    let mut by_partition: HashMap<(&Arc<Partition>, bool), Vec<Input>> = HashMap::new();
    let mut sizes: HashMap<&Arc<Partition>, u64> = HashMap::new();
    for file in &view.data {
        *sizes.entry(&file.partition).or_default() += file.bytes;
        let input = Input { file: Arc::clone(file), deletes: deletes.applied_to(file) };
        let is_apart = policy.separates_files_of.is_some_and(|table| writable::is_foreign(table, &file.path));
        if (is_small(&input, policy) || needs_rewrite(&input, policy)) && !(is_apart && policy.keeps_unmarked_files) {
            by_partition.entry((&file.partition, is_apart)).or_default().push(input);
        }
    }
    by_partition
        .into_iter()
        .flat_map(|((partition, _), inputs)| pack(partition, sizes[partition], inputs, policy))
        .collect()
}

pub fn is_small(input: &Input, policy: &Policy) -> bool {
    input.file.bytes < policy.small_file_bytes
}

/// Other programs see the default of an added column only in the files that store it, or do not see the column at all.
fn needs_rewrite(input: &Input, policy: &Policy) -> bool {
    input.file.missing_defaults.iter().any(|id| !policy.unwanted_columns.contains(id))
        || policy.rewrites_up_to.is_some_and(|last| input.file.sequence <= last)
        || (policy.sorts() && policy.unsorted_up_to.is_some_and(|last| input.file.added_at <= last))
        || policy.outdated_files.contains(&input.file.path)
        || has_too_many_deletes(input, policy)
}

/// Returns the position delete files that refer to one data file alone.
pub fn own_deletes<'a>(data: &'a File, applied: &'a Applied) -> impl Iterator<Item = &'a Arc<File>> {
    applied.positions.iter().filter(|file| file.referenced_data_file.as_ref() == Some(&data.path))
}

fn has_too_many_deletes(input: &Input, policy: &Policy) -> bool {
    let applied = &input.deletes;
    let mergeable = if policy.limits_rewrites { own_deletes(&input.file, applied).count() } else { 0 };
    let files = applied.files() - mergeable;
    let is_justified = !policy.limits_rewrites || files as u64 >= input.file.bytes / BYTES_PER_DELETE_FILE;
    (files >= policy.delete_files && is_justified)
        || (applied.rows > 0
            && applied.rows as f64 >= policy.delete_ratio_for(input.file.bytes) * input.file.records as f64)
}

/// Leaves out the largest files while they outweigh the rest.
fn drop_outsized(inputs: &mut Vec<Input>, policy: &Policy) {
    inputs.sort_by_key(|input| (!needs_rewrite(input, policy), input.file.bytes));
    let mut rest: u64 = inputs.iter().map(|input| input.file.bytes).sum();
    while let Some(largest) = inputs.last().filter(|input| !needs_rewrite(input, policy)) {
        rest -= largest.file.bytes;
        if largest.file.bytes <= rest * SIZE_RATIO_MAX {
            break;
        }
        inputs.pop();
    }
}

/// Takes out the files that are large enough to be read efficiently, and returns the full ones among them.
fn take_archived(inputs: &mut Vec<Input>, partition_bytes: u64, policy: &Policy) -> Vec<Input> {
    let reaches = |input: &Input, (rows, bytes): (u64, u64)| {
        (input.file.records >= rows || input.file.bytes >= bytes) && !needs_rewrite(input, policy)
    };
    let full = inputs.extract_if(.., |input| reaches(input, FULL_FILE)).collect();
    let medium = || inputs.iter().filter(|input| reaches(input, MEDIUM_FILE)).map(|input| input.file.bytes);
    if medium().count() < MEDIUM_FILES_MIN && medium().sum::<u64>() > partition_bytes / MEDIUM_SHARE_DIVISOR {
        inputs.retain(|input| !reaches(input, MEDIUM_FILE));
    }
    full
}

fn pack(partition: &Arc<Partition>, partition_bytes: u64, mut inputs: Vec<Input>, policy: &Policy) -> Vec<Bin> {
    let mut archived =
        if policy.keeps_archived_files { take_archived(&mut inputs, partition_bytes, policy) } else { Vec::new() };
    archived.retain(|input| policy.grows_archived_files && input.file.bytes < bin_bytes(policy) / GROWN_DIVISOR);
    if policy.limits_rewrites {
        drop_outsized(&mut inputs, policy);
    }
    let is_nearly_full = |bin: &Vec<Input>| {
        bin.iter().map(|input| input.file.bytes).sum::<u64>() >= bin_bytes(policy) - bin_bytes(policy) / GROWN_DIVISOR
    };
    let due = fill_bins(inputs, policy).into_iter().filter(|bin| should_rewrite(bin, policy));
    let grown = fill_bins(archived, policy).into_iter().filter(is_nearly_full);
    due.chain(grown).map(|inputs| Bin { partition: Arc::clone(partition), inputs }).collect()
}

fn bin_bytes(policy: &Policy) -> u64 {
    if policy.sorts() { policy.target_file_bytes.min(SORTED_BYTES_MAX) } else { policy.target_file_bytes }
}

/// Packs files in the order of the sort columns, or else by age, so that the new files have narrow bounds for pruning.
fn fill_bins(mut inputs: Vec<Input>, policy: &Policy) -> Vec<Vec<Input>> {
    inputs.sort_by_cached_key(|input| {
        let bounds = input.file.lower_bounds.iter().map(|bound| bound.as_ref().map(|b| OrderKey::of(b.literal())));
        (bounds.collect::<Vec<_>>(), input.file.sequence)
    });
    let mut bins: Vec<Vec<Input>> = Vec::new();
    let mut room = 0;
    for input in inputs {
        let full = bins.last().is_none_or(|bin| bin.len() >= BIN_FILES_MAX);
        if full || input.file.bytes > room {
            bins.push(Vec::new());
            room = bin_bytes(policy);
        }
        room = room.saturating_sub(input.file.bytes);
        if let Some(bin) = bins.last_mut() {
            bin.push(input);
        }
    }
    bins
}

/// A bin is rewritten if it has enough files, nearly fills a target file, or has a file that needs it.
fn should_rewrite(bin: &[Input], policy: &Policy) -> bool {
    let bytes: u64 = bin.iter().map(|input| input.file.bytes).sum();
    bin.len() >= policy.min_input_files
        || (bin.len() > 1 && bytes >= policy.small_file_bytes)
        || bin.iter().any(|input| needs_rewrite(input, policy))
}

#[cfg(test)]
mod tests {
    use iceberg::spec::{DataContentType, DataFileFormat, Datum, Struct};

    use super::*;

    fn policy() -> Policy {
        Policy {
            is_indexed: false,
            limits_rewrites: false,
            keeps_archived_files: false,
            grows_archived_files: false,
            separates_files_of: None,
            keeps_unmarked_files: false,
            rewrites_up_to: None,
            unsorted_up_to: None,
            outdated_files: Arc::default(),
            target_file_bytes: 100,
            small_file_bytes: 75,
            min_input_files: 3,
            delete_ratio: 0.5,
            offloaded_bytes: None,
            delete_files: 2,
            sort_by: Vec::new(),
            table_order: Vec::new(),
            manifests_max: 1,
            snapshot_age: Default::default(),
            unwanted_columns: Default::default(),
            snapshots_min: 1,
            orphan_age: Default::default(),
            pins: Vec::new(),
        }
    }

    fn partition() -> Arc<Partition> {
        Arc::new(Partition { spec_id: 0, values: Struct::empty() })
    }

    fn input(bytes: u64, deleted: u64) -> Input {
        let file = File {
            path: String::new(),
            partition: partition(),
            content: DataContentType::Data,
            format: DataFileFormat::Parquet,
            sequence: 1,
            added_at: 1,
            records: 10,
            bytes,
            equality_ids: Vec::new(),
            referenced_data_file: None,
            lower_bounds: Vec::new(),
            missing_defaults: Vec::new(),
        };
        Input { file: Arc::new(file), deletes: Applied { rows: deleted, ..Applied::default() } }
    }

    fn sizes(inputs: Vec<Input>) -> Vec<usize> {
        pack(&partition(), 0, inputs, &policy()).iter().map(|bin| bin.inputs.len()).collect()
    }

    #[test]
    fn bins_are_filled_up_to_the_target() {
        assert_eq!(sizes((0..8).map(|_| input(25, 0)).collect()), [4, 4]);
        assert_eq!(sizes(vec![input(10, 0), input(10, 0)]), [0usize; 0], "too few to be worth it");
        assert_eq!(sizes(vec![input(40, 0), input(40, 0)]), [2], "nearly a whole file");
        assert_eq!(sizes(vec![input(70, 0)]), [0usize; 0], "one file that is rewritten stays one");
    }

    #[test]
    fn bounds_of_several_types_and_none_have_an_order() {
        let bound = |at: i64| match at % 3 {
            0 => None,
            1 => Some(Datum::int(at as i32)),
            _ => Some(Datum::long(at)),
        };
        let of = |bounds: Vec<Option<Datum>>| {
            let mut input = input(60, 0);
            Arc::get_mut(&mut input.file).expect("made here").lower_bounds = bounds;
            input
        };
        let inputs = (0..60).map(|at| of(vec![bound(59 - at), bound(at * 7)])).collect();
        let policy = Policy { sort_by: vec!["a".into()], min_input_files: 2, target_file_bytes: 60 * 60, ..policy() };
        let bins = pack(&partition(), 0, inputs, &policy);
        let key = |bound: &Datum| OrderKey::of(bound.literal());
        let firsts = bins[0].inputs.iter().map(|input| input.file.lower_bounds[0].as_ref().map(key));
        assert!(firsts.clone().is_sorted());
        assert_eq!(firsts.count(), 60);
        assert!(key(&Datum::double(-1.5)) < key(&Datum::float(0.5_f32)));
    }

    #[test]
    fn archived_files_are_merged_only_for_a_reason() {
        let left = |count: usize, bytes: u64, deleted: u64| {
            let mut inputs = (0..count).map(|_| input(bytes, deleted)).collect();
            take_archived(&mut inputs, 100 << 20, &policy());
            inputs.len()
        };
        assert_eq!([left(5, 1000, 0), left(31, 1 << 20, 0), left(32, 1 << 20, 0)], [5, 0, 32]);
        assert_eq!([left(10, 1 << 20, 0), left(11, 1 << 20, 0)], [10, 0]);
        assert_eq!([left(100, 4 << 20, 0), left(1, 4 << 20, 5)], [0, 1]);
    }

    #[test]
    fn archived_files_grow_only_to_fill_a_target_file() {
        let sizes = |count: usize, megabytes: u64, grows_archived_files| {
            let (target_file_bytes, keeps_archived_files) = (128 << 20, true);
            let policy = Policy { target_file_bytes, keeps_archived_files, grows_archived_files, ..policy() };
            let bins = pack(&partition(), 0, (0..count).map(|_| input(megabytes << 20, 0)).collect(), &policy);
            bins.iter().map(|bin| bin.inputs.len()).collect::<Vec<_>>()
        };
        assert_eq!(sizes(30, 10, true), [12, 12]);
        assert!([sizes(30, 10, false), sizes(9, 10, true), sizes(30, 32, true)].iter().all(Vec::is_empty));
    }

    #[test]
    fn deletes_are_reason_enough() {
        assert_eq!(sizes(vec![input(10, 5)]), [1]);
        assert!(!has_too_many_deletes(&input(10, 4), &policy()));
    }
}
