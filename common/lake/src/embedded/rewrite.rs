//! Writes copies of manifest lists, manifests and delete files in which data files have other paths. Snapshot IDs,
//! sequence numbers, row positions and column statistics stay the same.

use std::collections::{BTreeMap, HashMap};

use roaring::RoaringTreemap;

use crate::deletes::positions;
use crate::embedded::contents::{DELETED, damaged};
use crate::embedded::layout::hash;
use crate::embedded::{Files, Result};
use crate::manifest::container::{Container, Record};
use crate::manifest::field;

/// The content type of a position delete file.
const POSITION_DELETES: i64 = 1;

pub struct Rewriter<'a> {
    files: &'a Files,
    /// The table's location, and the directory of its metadata files.
    table: &'a str,
    metadata: &'a str,
    /// The copy of each file that was rewritten, by the old path.
    pub copies: HashMap<String, Rewritten>,
}

#[derive(Clone)]
pub struct Rewritten {
    pub path: String,
    bytes: i64,
    /// The lowest and the highest path in a position delete file.
    bounds: Option<(String, String)>,
}

impl<'a> Rewriter<'a> {
    pub fn new(files: &'a Files, table: &'a str, metadata: &'a str) -> Self {
        Self { files, table, metadata, copies: HashMap::new() }
    }

    /// Returns the path of the copy.
    pub fn manifest_list(&mut self, path: &str) -> Result<String> {
        let mut list = self.files.avro(&self.files.resolve(path))?;
        for record in &mut list.records {
            let copy = self.manifest(&record.text(field::MANIFEST_PATH).ok_or_else(|| damaged(path))?)?;
            record.set_text(field::MANIFEST_PATH, &copy.path);
            record.set_long(field::MANIFEST_LENGTH, copy.bytes);
        }
        Ok(self.write_avro(path, &format!("snap-{}.avro", self.name(path)), &list)?.path)
    }

    fn manifest(&mut self, path: &str) -> Result<Rewritten> {
        if let Some(copy) = self.copies.get(path) {
            return Ok(copy.clone());
        }
        let mut manifest = self.files.avro(&self.files.resolve(path))?;
        for entry in &mut manifest.records {
            let file = entry.text(field::FILE_PATH).ok_or_else(|| damaged(path))?;
            self.entry(entry, file)?;
        }
        self.write_avro(path, &format!("{}-m0.avro", self.name(path)), &manifest)
    }

    fn entry(&mut self, entry: &mut Record, file: String) -> Result<()> {
        let new_path = self.files.resolve(&file);
        if new_path == file {
            return Ok(());
        }
        if let Some(referenced) = entry.text(field::REFERENCED_DATA_FILE) {
            entry.set_text(field::REFERENCED_DATA_FILE, &self.files.resolve(&referenced));
        }
        let is_live = entry.long(field::STATUS) != Some(DELETED);
        if entry.long(field::CONTENT) != Some(POSITION_DELETES) {
            entry.set_text(field::FILE_PATH, &new_path);
            return Ok(());
        } else if let Some(offset) = entry.long(field::CONTENT_OFFSET) {
            return self.deletion_vector(entry, (&file, offset), is_live);
        }
        let new_path = format!("{}/data/{}-deletes.parquet", self.table, self.name(&file));
        entry.set_text(field::FILE_PATH, &new_path);
        if is_live {
            let copy = self.position_deletes(&file, new_path)?;
            entry.set_text(field::FILE_PATH, &copy.path);
            entry.set_long(field::FILE_SIZE, copy.bytes);
            if let Some((lower, upper)) = &copy.bounds {
                entry.set_map_value(field::LOWER_BOUNDS, field::DELETE_FILE_PATH.into(), lower);
                entry.set_map_value(field::UPPER_BOUNDS, field::DELETE_FILE_PATH.into(), upper);
            }
        }
        Ok(())
    }

    /// The footer of a Puffin file names the data file too, and PyIceberg goes by that. Such a file can have several vectors,
    /// of which each gets a copy of its own.
    fn deletion_vector(&mut self, entry: &mut Record, (file, offset): (&str, i64), is_live: bool) -> Result<()> {
        let source = format!("{file} {offset}");
        let new_path = format!("{}/data/{}-deletes.puffin", self.table, self.name(&source));
        entry.set_text(field::FILE_PATH, &new_path);
        entry.set_long(field::CONTENT_OFFSET, positions::VECTOR_OFFSET as i64);
        if is_live && !self.copies.contains_key(&source) {
            let old = self.files.read(&self.files.resolve(file))?;
            let copy = || {
                let vector = old.get(offset as usize..)?.get(..entry.long(field::CONTENT_SIZE)? as usize)?;
                let rows = entry.long(field::RECORD_COUNT)?.cast_unsigned();
                Some(positions::puffin_file(vector, &entry.text(field::REFERENCED_DATA_FILE)?, rows))
            };
            self.write(&source, new_path, &copy().ok_or_else(|| damaged(file))?, None)?;
        }
        self.copies.get(&source).into_iter().for_each(|copy| entry.set_long(field::FILE_SIZE, copy.bytes));
        Ok(())
    }

    fn position_deletes(&mut self, path: &str, new_path: String) -> Result<Rewritten> {
        if let Some(copy) = self.copies.get(path) {
            return Ok(copy.clone());
        }
        let content = self.files.read(&self.files.resolve(path))?;
        let mut deleted: BTreeMap<String, RoaringTreemap> = BTreeMap::new();
        for (file, rows) in positions::decode(path, content.into()).map_err(|_| damaged(path))? {
            *deleted.entry(self.files.resolve(&file)).or_default() |= rows;
        }
        let sorted: Vec<_> = deleted.iter().map(|(file, rows)| (file.as_str(), rows)).collect();
        let content = positions::encode(&new_path, &sorted).map_err(|_| damaged(path))?;
        self.write(path, new_path, &content, deleted.keys().next().cloned().zip(deleted.keys().next_back().cloned()))
    }

    /// The name of a copy depends only on its source and its table, so a repeated rewrite leaves no extra files.
    pub fn name(&self, path: &str) -> String {
        format!("{:032x}", hash(&format!("{path}\n{}", self.table)))
    }

    fn write_avro(&mut self, old: &str, name: &str, container: &Container) -> Result<Rewritten> {
        let path = format!("{}/{name}", self.metadata);
        let content = container.encode(&path).ok_or_else(|| damaged(old))?;
        self.write(old, path, &content, None)
    }

    fn write(
        &mut self,
        old: &str,
        path: String,
        content: &[u8],
        bounds: Option<(String, String)>,
    ) -> Result<Rewritten> {
        self.files.replace(&path, content)?;
        let copy = Rewritten { path, bytes: content.len() as i64, bounds };
        self.copies.insert(old.to_owned(), copy.clone());
        Ok(copy)
    }
}
