//! The files of a snapshot with the bounds of their columns, and which of them can have certain keys.

use std::collections::HashMap;
use std::sync::Arc;

use coldfront_core::pick::{Key, Wanted};
use coldfront_core::quote;
use coldfront_lake::read::ManifestContent;
use iceberg::spec::{
    DataContentType, DataFile, DataFileFormat, Datum, ManifestEntry, PrimitiveLiteral, PrimitiveType, Schema,
};

/// The manifests of a snapshot.
#[derive(Default)]
pub struct Content(pub Vec<Arc<Part>>);

/// What a manifest lists.
#[derive(Default)]
pub struct Part {
    files: Vec<File>,
    deletes: Vec<Deletes>,
}

struct File {
    path: String,
    sequence_number: i64,
    /// By field id.
    bounds: HashMap<i32, Bounds>,
    /// DuckDB reads it as Parquet.
    is_parquet: bool,
}

/// Smallest and largest value of a column, or what is below and above them.
enum Bounds {
    Numbers(i64, i64),
    Bytes(Box<[u8]>, Box<[u8]>),
}

/// A file that says which rows of older ones are gone.
struct Deletes {
    path: String,
    sequence_number: i64,
    /// The only file that it is about, where it says so.
    about: Option<String>,
    /// It names rows by file and position, in Parquet.
    is_by_position: bool,
}

/// Files that can have the keys, and those that say which of their rows are gone.
#[derive(Default)]
pub struct Chosen<'a> {
    pub files: Vec<&'a str>,
    pub deletes: Vec<&'a str>,
}

impl Content {
    /// None where only DuckDB knows what to do with a file.
    pub fn choose(&self, schema: &Schema, keys: &[Key]) -> Option<Chosen<'_>> {
        let fields: HashMap<String, i32> =
            schema.as_struct().fields().iter().map(|field| (quote::ident(&field.name), field.id)).collect();
        let wanted: Vec<(i32, &Wanted)> =
            keys.iter().map(|key| Some((*fields.get(&key.column)?, &key.wanted))).collect::<Option<_>>()?;
        let files: Vec<&File> =
            self.0.iter().flat_map(|part| &part.files).filter(|file| file.may_have(&wanted)).collect();
        let applies = |deletes: &&Deletes| files.iter().any(|file| deletes.applies_to(file));
        let deletes: Vec<&Deletes> = self.0.iter().flat_map(|part| &part.deletes).filter(applies).collect();
        if !files.iter().all(|file| file.is_parquet) || !deletes.iter().all(|deletes| deletes.is_by_position) {
            return None;
        }
        Some(Chosen {
            files: files.into_iter().map(|file| file.path.as_str()).collect(),
            deletes: deletes.into_iter().map(|deletes| deletes.path.as_str()).collect(),
        })
    }
}

impl File {
    fn may_have(&self, wanted: &[(i32, &Wanted)]) -> bool {
        wanted.iter().all(|(field, wanted)| match self.bounds.get(field) {
            Some(Bounds::Numbers(lowest, highest)) => wanted.is_among(*lowest, *highest),
            Some(Bounds::Bytes(lowest, highest)) => wanted.is_among_bytes(lowest, highest),
            None => true,
        })
    }
}

impl Deletes {
    fn applies_to(&self, file: &File) -> bool {
        self.sequence_number >= file.sequence_number && self.about.as_ref().is_none_or(|about| *about == file.path)
    }
}

impl Part {
    pub fn of(manifest: ManifestContent) -> Self {
        let mut part = Self::default();
        for entry in manifest.entries.iter().filter(|entry| entry.is_alive()) {
            part.add(entry);
        }
        part
    }

    fn add(&mut self, entry: &ManifestEntry) {
        let file = entry.data_file();
        let (path, is_parquet) = (file.file_path().to_owned(), file.file_format() == DataFileFormat::Parquet);
        let sequence_number = entry.sequence_number().unwrap_or(0);
        match file.content_type() {
            DataContentType::Data => self.files.push(File { path, sequence_number, bounds: bounds(file), is_parquet }),
            kind => self.deletes.push(Deletes {
                path,
                sequence_number,
                about: file.referenced_data_file(),
                is_by_position: is_parquet && kind == DataContentType::PositionDeletes,
            }),
        }
    }

    /// What it takes in memory, roughly.
    pub fn bytes(&self) -> usize {
        let of_bounds = |bounds: &Bounds| match bounds {
            Bounds::Numbers(..) => 0,
            Bounds::Bytes(lowest, highest) => lowest.len() + highest.len(),
        };
        let of_file = |file: &File| {
            let bounds: usize = file.bounds.values().map(|bounds| of_bounds(bounds) + 2 * size_of::<Bounds>()).sum();
            size_of::<File>() + file.path.len() + bounds
        };
        let files: usize = self.files.iter().map(of_file).sum();
        size_of::<Self>() + files + self.deletes.iter().map(|d| size_of::<Deletes>() + d.path.len()).sum::<usize>()
    }
}

fn bounds(file: &DataFile) -> HashMap<i32, Bounds> {
    let both = |(field, lowest): (&i32, &Datum)| {
        let highest = file.upper_bounds().get(field)?;
        Some((*field, between(lowest, highest)?))
    };
    file.lower_bounds().iter().filter_map(both).collect()
}

/// None for types that no key has.
fn between(lowest: &Datum, highest: &Datum) -> Option<Bounds> {
    use PrimitiveType::{Binary, Date, Int, Long, Timestamp, Timestamptz, Uuid};
    match lowest.data_type() {
        Int | Long | Date | Timestamp | Timestamptz => Some(Bounds::Numbers(number(lowest)?, number(highest)?)),
        PrimitiveType::String | Binary | Uuid => Some(Bounds::Bytes(bytes(lowest)?, bytes(highest)?)),
        _ => None,
    }
}

fn number(bound: &Datum) -> Option<i64> {
    match bound.literal() {
        PrimitiveLiteral::Int(number) => Some(i64::from(*number)),
        PrimitiveLiteral::Long(number) => Some(*number),
        _ => None,
    }
}

fn bytes(bound: &Datum) -> Option<Box<[u8]>> {
    match bound.literal() {
        PrimitiveLiteral::String(text) => Some(text.as_bytes().into()),
        PrimitiveLiteral::Binary(bytes) => Some(bytes.as_slice().into()),
        PrimitiveLiteral::UInt128(number) => Some(number.to_be_bytes().into()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use iceberg::spec::{NestedField, Type};

    use super::*;

    fn file(path: &str, sequence_number: i64, lowest: i64, highest: i64) -> File {
        let bounds = HashMap::from([(1, Bounds::Numbers(lowest, highest))]);
        File { path: path.into(), sequence_number, bounds, is_parquet: true }
    }

    fn deletes(path: &str, sequence_number: i64, about: Option<&str>, is_by_position: bool) -> Deletes {
        Deletes { path: path.into(), sequence_number, about: about.map(Into::into), is_by_position }
    }

    #[test]
    fn files_come_with_the_deletes_that_concern_them() {
        let id = NestedField::optional(1, "id", Type::Primitive(PrimitiveType::Long));
        let schema = Schema::builder().with_fields([id.into()]).build().unwrap();
        let key = |number| [Key { column: "\"id\"".into(), wanted: Wanted::Numbers(vec![number]) }];
        let part = Part {
            files: vec![file("a", 1, 0, 9), file("b", 3, 10, 19), file("c", 5, 20, 29)],
            deletes: vec![
                deletes("of all older", 2, None, true),
                deletes("of b", 4, Some("b"), true),
                deletes("by value", 6, Some("c"), false),
            ],
        };
        let content = Content(vec![Arc::new(part)]);
        let chosen = |number| content.choose(&schema, &key(number)).map(|chosen| (chosen.files, chosen.deletes));
        assert_eq!(chosen(5), Some((vec!["a"], vec!["of all older"])));
        assert_eq!(chosen(10), Some((vec!["b"], vec!["of b"])));
        assert_eq!(chosen(20), None);
        assert_eq!(chosen(30), Some((vec![], vec![])));
        assert!(content.choose(&schema, &[Key { column: "\"gone\"".into(), wanted: Wanted::AtLeast(1) }]).is_none());
    }
}
