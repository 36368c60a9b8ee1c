//! Decides which files of a published table are replaced. No file is ever read back: its remaining rows are exported again.

use std::collections::BTreeMap;

use roaring::RoaringTreemap;
use serde::{Deserialize, Serialize};

use super::rows::{Bitmap, Order, Rows};

/// This many small files of one size class become one of the next.
const FAN_IN: u64 = 8;
const SMALL_ROWS: u64 = FAN_IN.pow(6);
const SMALL_BYTES: u64 = 16 << 20;
/// Readers see nothing of a refresh until its merges are complete, so it begins no more of them after this much.
const MERGED_BYTES_MAX: u64 = 128 << 20;
const DELETE_FILES_MAX: usize = 8;

/// What is stored about the rows of a data file.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Content {
    pub order: Order,
    /// The positions of the rows with a value that differs from PostgreSQL's, such as an infinite date.
    pub adjusted: Bitmap,
}

pub struct DataFile {
    pub name: String,
    pub bytes: u64,
    pub content: Content,
    /// The name of each delete file, and the rows that it deletes.
    pub deletes: Vec<(String, Rows)>,
}

/// What the removal of rows does to a data file.
pub enum Deletion {
    Nothing,
    Everything,
    /// It needs a delete file with these rows, which replaces the named ones.
    Part {
        rows: Rows,
        replaced: Vec<String>,
    },
}

impl DataFile {
    fn deleted(&self) -> Rows {
        let mut all = Rows::default();
        self.deletes.iter().for_each(|(_, rows)| all.add_all(rows.clone()));
        all
    }

    pub fn live(&self) -> Rows {
        self.content.order.remaining(&self.deleted(), None)
    }

    pub fn live_count(&self) -> u64 {
        self.content.order.len() - self.deletes.iter().map(|(_, rows)| rows.len()).sum::<u64>()
    }

    pub fn adjusted_count(&self) -> u64 {
        let Content { order, adjusted: Bitmap(adjusted) } = &self.content;
        if adjusted.is_empty() { 0 } else { adjusted.difference_len(&order.positions(&self.deleted())) }
    }

    pub fn positions(&self, rows: &Rows) -> RoaringTreemap {
        self.content.order.positions(rows)
    }

    /// Finds out what the removal of some of the table's rows means here. The replaced delete files leave
    /// [`Self::deletes`], and the caller adds the new one.
    pub fn delete(&mut self, gone: &Rows) -> Deletion {
        let mut rows = self.content.order.remaining(&self.deleted(), Some(gone));
        if rows.is_empty() {
            return Deletion::Nothing;
        } else if rows.len() == self.live_count() {
            return Deletion::Everything;
        }
        let mut replaced = Vec::new();
        if self.deletes.len() >= DELETE_FILES_MAX {
            // A much larger file stays, so that each position is copied only a few times.
            self.deletes.sort_by_cached_key(|(_, rows)| std::cmp::Reverse(rows.len()));
            while let Some((name, former)) =
                self.deletes.pop_if(|(_, former)| replaced.is_empty() || former.len() <= 2 * rows.len())
            {
                rows.add_all(former);
                replaced.push(name);
            }
        }
        Deletion::Part { rows, replaced }
    }
}

/// Returns the names of the files whose rows the next refresh should export again: those with a third of their rows deleted,
/// and eight small ones of similar size.
pub fn merges(files: &[DataFile]) -> Vec<String> {
    let (mut classes, mut sparse) = (BTreeMap::<u32, Vec<&DataFile>>::new(), Vec::new());
    for file in files {
        let live = file.live_count();
        if 3 * live <= 2 * file.content.order.len() {
            sparse.push(vec![file]);
        } else if live < SMALL_ROWS && file.bytes < SMALL_BYTES {
            classes.entry(live.ilog(FAN_IN)).or_default().push(file);
        }
    }
    let (mut chosen, mut bytes) = (Vec::new(), 0);
    for group in classes.into_values().filter(|class| class.len() as u64 >= FAN_IN).chain(sparse) {
        if bytes < MERGED_BYTES_MAX {
            bytes += group.iter().map(|file| file.bytes).sum::<u64>();
            chosen.extend(group.iter().map(|file| file.name.clone()));
        }
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(name: &str, ids: std::ops::Range<u64>) -> DataFile {
        let mut content = Content::default();
        content.order.extend("heap", &Vec::from_iter(ids));
        DataFile { name: name.into(), bytes: 1000, content, deletes: Vec::new() }
    }

    fn delete(file: &mut DataFile, ids: std::ops::Range<u64>) -> u64 {
        let mut gone = Rows::default();
        gone.add("heap", ids.clone().collect());
        let Deletion::Part { rows, .. } = file.delete(&gone) else { panic!("only some rows are gone") };
        file.deletes.push_mut((format!("{ids:?}"), rows)).1.len()
    }

    #[test]
    fn delete_files_stay_few_and_are_rarely_copied() {
        let (mut file, mut written) = (file("a", 0..10_000), 0);
        for id in 0..1000 {
            written += delete(&mut file, id..id + 1);
            assert!(file.deletes.len() <= DELETE_FILES_MAX);
        }
        assert_eq!(file.positions(&file.deleted()), (0..1000).collect());
        assert!(written < 8 * 1000, "{written}");
    }

    #[test]
    fn a_row_is_deleted_only_once() {
        let mut file = file("a", 10..20);
        delete(&mut file, 0..15);
        let mut gone = Rows::default();
        gone.add("heap", (0..15).collect());
        gone.add("other", (0..99).collect());
        assert!(matches!(file.delete(&gone), Deletion::Nothing));
        gone.add("heap", (15..99).collect());
        assert!(matches!(file.delete(&gone), Deletion::Everything));
    }

    #[test]
    fn eight_similar_files_or_a_sparse_one_are_merged() {
        let mut files: Vec<_> = (0..7).map(|n| file("small", 10 * n..10 * n + 10)).collect();
        files.push(file("large", 100..1000));
        assert!(merges(&files).is_empty());
        delete(&mut files[7], 100..399);
        assert!(merges(&files).is_empty());
        delete(&mut files[7], 399..400);
        assert_eq!(merges(&files), ["large"]);
        files.push(file("small", 70..80));
        assert_eq!(merges(&files).len(), 9);
    }
}
