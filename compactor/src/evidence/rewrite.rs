//! Proves that a snapshot which only replaces files has the rows of its parent.
//!
//! The new snapshot is read back from the store before it is committed, and compared with its parent. The data files that
//! it adds must have as many rows as those that it removes, less the deletes on either side. Every other data file must
//! be unchanged and lose the same rows. Nothing that the rewrite has counted or recorded enters the comparison.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use coldfront_lake::commit::Prepared;
use coldfront_lake::deletes::Deletes;
use coldfront_lake::deletes::equality::Equality;
use coldfront_lake::deletes::positions::{self, Positions};
use coldfront_lake::parquet::source::Source;
use coldfront_lake::view::{File, View, Viewer};
use futures::{StreamExt, TryStreamExt, stream};
use iceberg::TableUpdate;
use iceberg::spec::{DataContentType, DataFile, TableMetadata};
use roaring::RoaringTreemap;

use super::{CONCURRENCY, counts, if_lost, store_reader, unproven};
use crate::error::Result;
use crate::work::Work;

const HINT: &str = "Repeat the task. If it fails again, run coldfront-compactor verify --checksums --row-counts.";

/// The snapshot on which a commit builds.
pub struct Parent<'a> {
    pub metadata: &'a TableMetadata,
    pub viewer: &'a Viewer,
    pub view: &'a View,
}

/// The live files that only one of two snapshots has.
struct Difference {
    removed: Vec<Arc<File>>,
    added: Vec<Arc<File>>,
    after: View,
}

/// Returns a commit if it lists exactly the files of its parent, and otherwise discards it.
pub async fn with_same_files(work: &Work<'_>, parent: &Parent<'_>, prepared: Prepared) -> Result<Prepared> {
    let error = match difference(work, parent, &prepared).await {
        Ok(Difference { removed, added, .. }) => match removed.iter().chain(&added).next() {
            None => return Ok(prepared),
            Some(file) => unproven(work, format!("the new manifests differ from the old ones in {}", file.path), HINT),
        },
        Err(error) => error,
    };
    prepared.discard(&work.reader).await;
    Err(error)
}

async fn difference(work: &Work<'_>, parent: &Parent<'_>, prepared: &Prepared) -> Result<Difference> {
    counts::check_view(work, parent.metadata, parent.view)?;
    let snapshot = prepared.updates.iter().find_map(|update| match update {
        TableUpdate::AddSnapshot { snapshot } => Some(snapshot),
        _ => None,
    });
    let after = parent.viewer.clone().view_of(&store_reader(work), parent.metadata, snapshot).await;
    let after = after.map_err(|error| if_lost(work, error))?;
    // A file whose entry has changed in anything that decides which rows it contributes counts as removed and added.
    let mut balance: HashMap<_, (&Arc<File>, i64)> = HashMap::new();
    for (view, other, sign) in [(parent.view, &after, -1), (&after, parent.view, 1)] {
        let manifests =
            view.manifests.iter().filter(|manifest| !other.by_manifest.contains_key(&manifest.manifest_path));
        for file in
            manifests.filter_map(|manifest| view.by_manifest.get(&manifest.manifest_path)).flat_map(|f| f.iter())
        {
            let entry = (&file.path, file.content as i32, file.sequence, file.records, file.bytes, &file.partition);
            balance.entry(entry).or_insert((file, 0)).1 += sign;
        }
    }
    let (mut removed, mut added) = (Vec::new(), Vec::new());
    for (file, count) in balance.into_values() {
        let side = if count < 0 { &mut removed } else { &mut added };
        side.extend(std::iter::repeat_n(Arc::clone(file), count.unsigned_abs() as usize));
    }
    Ok(Difference { removed, added, after })
}

/// What has been read from the store for the check of one commit. Files never change, so most of them can be read before
/// the write lock is taken.
#[derive(Default)]
pub struct Proof {
    /// The data sequence number of the new data files. Equality deletes up to it no longer apply to their rows.
    sequence: i64,
    /// The number of rows in each new data file, according to the file itself.
    written: HashMap<String, u64>,
    /// The content of position delete files.
    positions: HashMap<String, Positions>,
    /// The rows that those equality deletes remove from each replaced data file.
    equal: HashMap<String, RoaringTreemap>,
}

impl Proof {
    pub fn new(sequence: i64) -> Self {
        Self { sequence, ..Self::default() }
    }

    /// Reads new data files back, and verifies all their checksums.
    pub async fn read_written(&mut self, work: &Work<'_>, files: impl Iterator<Item = &DataFile>) -> Result<()> {
        let reads = stream::iter(files).map(|file| async move {
            let (path, io) = (file.file_path(), work.reader.io());
            require_size(work, path, file.file_size_in_bytes()).await?;
            let source = Source::open_footer(io, path, file.file_size_in_bytes()).await?;
            if !source.verify_blocks().await? {
                return Err(unproven(work, format!("the new file {path} has no checksums"), HINT));
            }
            let groups = source.metadata().row_groups().iter();
            Ok((path.to_owned(), groups.map(|group| group.num_rows().unsigned_abs()).sum::<u64>()))
        });
        let read: Result<Vec<_>> = reads.buffer_unordered(work.jobs.max(1)).try_collect().await;
        self.written.extend(read.map_err(|error| if_lost(work, error))?);
        Ok(())
    }

    /// Reads those position delete files that have not been read yet. One that is missing deletes nothing.
    pub async fn read_positions(&mut self, work: &Work<'_>, paths: impl Iterator<Item = &str>) -> Result<()> {
        let unread: HashSet<&str> = paths.filter(|path| !self.positions.contains_key(*path)).collect();
        let reads = stream::iter(unread).map(|path| async move {
            match positions::read_parquet(&work.reader, path).await {
                Err(error) if error.is_missing() => Ok((path.to_owned(), Positions::new())),
                read => read.map(|positions| (path.to_owned(), positions)),
            }
        });
        let read: Result<Vec<_>, _> = reads.buffer_unordered(CONCURRENCY).try_collect().await;
        self.positions.extend(read.map_err(|error| if_lost(work, error))?);
        Ok(())
    }

    /// Reads the deletes of data files that are going to be replaced.
    pub async fn read_deletes(
        &mut self,
        work: &Work<'_>,
        metadata: &TableMetadata,
        deletes: &Deletes,
        files: &[Arc<File>],
    ) -> Result<()> {
        let applied: Vec<_> = files.iter().map(|file| deletes.applied_to(file)).collect();
        let paths = applied.iter().flat_map(|applied| &applied.positions).map(|file| file.path.as_str());
        self.read_positions(work, paths).await?;
        // The files of a partition follow each other, and mostly have the same equality deletes.
        let (mut loaded, mut keys) = (Vec::new(), Equality::default());
        for (file, mut applied) in files.iter().zip(applied) {
            applied.equality.retain(|delete| delete.sequence <= self.sequence);
            if applied.equality.is_empty() || self.equal.contains_key(&file.path) {
                continue;
            }
            let paths: Vec<String> = applied.equality.iter().map(|delete| delete.path.clone()).collect();
            if paths != loaded {
                (loaded, keys) = (paths, Equality::read(&work.reader, metadata, &applied.equality).await?);
            }
            self.equal.insert(file.path.clone(), keys.positions(&work.reader, metadata, file).await?);
        }
        Ok(())
    }

    /// Fails unless a commit has the rows of its parent, whose deletes are `deletes`. The caller holds the write lock, and
    /// the catalog accepts the commit only on that parent.
    pub async fn check(
        &mut self,
        work: &Work<'_>,
        parent: &Parent<'_>,
        deletes: &Deletes,
        prepared: &Prepared,
    ) -> Result<()> {
        let Difference { removed, added, after } = difference(work, parent, prepared).await?;
        let of_kind =
            |files: &[Arc<File>], kind| files.iter().filter(|f| f.content == kind).cloned().collect::<Vec<_>>();
        let [old_data, new_data] = [&removed, &added].map(|files| of_kind(files, DataContentType::Data));
        let [old_deletes, new_deletes] =
            [&removed, &added].map(|files| of_kind(files, DataContentType::PositionDeletes));
        // The new files may have been lost while this waited for the lock.
        let sizes = stream::iter(&added).map(|file| require_size(work, &file.path, file.bytes));
        sizes.buffer_unordered(CONCURRENCY).try_collect::<()>().await?;
        self.read_deletes(work, parent.metadata, deletes, &old_data).await?;
        self.read_positions(work, old_deletes.iter().chain(&new_deletes).map(|file| file.path.as_str())).await?;

        let live: HashMap<&str, &Arc<File>> = after.data.iter().map(|file| (file.path.as_str(), file)).collect();
        let (revived, mut deleted) = (self.deleted_from(&old_deletes, &live), self.deleted_from(&new_deletes, &live));
        let mut new_rows = 0;
        for file in &new_data {
            if self.written.get(&file.path) != Some(&file.records) || file.sequence != self.sequence {
                return Err(unproven(work, format!("the new manifest does not describe {} rightly", file.path), HINT));
            }
            new_rows += remaining(file, &deleted.remove(file.path.as_str()).unwrap_or_default());
        }
        let old_rows: u64 = old_data.iter().map(|file| remaining(file, &self.deleted_rows(deletes, file))).sum();
        if new_rows != old_rows {
            let problem = format!("the new files have {new_rows} rows, but those that they replace have {old_rows}");
            return Err(unproven(work, problem, HINT));
        }
        if let Some(path) = revived.keys().chain(deleted.keys()).find(|path| revived.get(*path) != deleted.get(*path)) {
            return Err(unproven(work, format!("the new snapshot would delete other rows from {path}"), HINT));
        }
        require_same_equality(work, deletes, &removed, &added, &after)
    }

    /// Returns the rows that position delete files remove from the data files in `live`.
    fn deleted_from<'a>(
        &self,
        files: &[Arc<File>],
        live: &HashMap<&'a str, &Arc<File>>,
    ) -> HashMap<&'a str, RoaringTreemap> {
        let mut deleted: HashMap<&str, RoaringTreemap> = HashMap::new();
        for file in files {
            for (path, rows) in self.positions.get(&file.path).into_iter().flatten() {
                if let Some((path, data)) = live.get_key_value(path.as_str())
                    && data.sequence <= file.sequence
                {
                    *deleted.entry(*path).or_default() |= rows;
                }
            }
        }
        deleted
    }

    /// Returns the rows of a replaced data file that the new files must not show.
    fn deleted_rows(&self, deletes: &Deletes, data: &File) -> RoaringTreemap {
        let mut deleted = self.equal.get(&data.path).cloned().unwrap_or_default();
        for file in deletes.applied_to(data).positions {
            if let Some(rows) = self.positions.get(&file.path).and_then(|positions| positions.get(&data.path)) {
                deleted |= rows;
            }
        }
        deleted
    }
}

fn remaining(file: &File, deleted: &RoaringTreemap) -> u64 {
    file.records - file.records.checked_sub(1).map_or(0, |last| deleted.rank(last))
}

/// An equality delete file may leave the table only if it applies to no remaining data file, and none may join it.
fn require_same_equality(
    work: &Work<'_>,
    deletes: &Deletes,
    removed: &[Arc<File>],
    added: &[Arc<File>],
    after: &View,
) -> Result<()> {
    let is_equality = |file: &&Arc<File>| file.content == DataContentType::EqualityDeletes;
    let gone: HashSet<&str> = removed.iter().filter(is_equality).map(|file| file.path.as_str()).collect();
    let data = after.data.iter().filter(|_| !gone.is_empty());
    let needed = data.flat_map(|file| deletes.applied_to(file).equality).find(|file| gone.contains(file.path.as_str()));
    match needed.as_ref().or(added.iter().find(is_equality)) {
        Some(file) => Err(unproven(work, format!("the new snapshot would change the effect of {}", file.path), HINT)),
        None => Ok(()),
    }
}

async fn require_size(work: &Work<'_>, path: &str, bytes: u64) -> Result<()> {
    match work.catalog.stores().size_of(path).await? {
        Some(found) if found == bytes => Ok(()),
        Some(found) => Err(unproven(work, format!("the new file {path} has {found} bytes instead of {bytes}"), HINT)),
        None => Err(unproven(work, format!("the new file {path} is missing"), HINT)),
    }
}
