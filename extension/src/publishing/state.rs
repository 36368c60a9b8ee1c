//! What the database stores about a published table between two steps. See `sql/schema/publishing.sql`.

use std::collections::{BTreeMap, BTreeSet};

use coldfront_core::{
    index::seek,
    publishing::{
        Written,
        files::DataFile,
        rows::{Bitmap, Rows},
        window::Horizon,
    },
};
use pgrx::{JsonB, Spi, datum::DatumWithOid};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    definition::{Choices, Definition, Output},
    output::{number_in, virtual_expression},
};
use crate::catalog::real_tables::is_real_table;
use crate::pg::{
    catalog,
    handles::{Rel, Stored as _},
    io,
    tree::Builder,
};

/// An element of the result of `coldfront._tables_to_export()`.
#[derive(Deserialize)]
pub struct Job {
    pub id: i64,
    pub relation: u32,
    pub directory: String,
    pub choices: Choices,
    pub last_field_id: i32,
    /// The columns of the primary key.
    pub key: Vec<String>,
    pub state: Option<State>,
    /// Readers have a snapshot of the table.
    pub is_visible: bool,
    /// The previous step has left rows to export.
    pub is_building: bool,
    /// A lock on the table counts as its failure, instead of holding up the step.
    pub fails_if_locked: bool,
    /// No file with a deleted row may stay.
    pub must_purge: bool,
    /// The data files that are damaged, or whose delete files are.
    pub damaged: Vec<String>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct State {
    pub definition: Definition,
    pub leaves: Vec<Leaf>,
    /// The data files that the next refresh exports again.
    pub merges: Vec<String>,
    /// The data files of the steps that had to stop. A merge would write the same small files again, for ever.
    #[serde(default)]
    pub filled: BTreeSet<String>,
}

/// A relation that stores rows of the table: the table itself, a partition or a child.
#[derive(Clone, Serialize, Deserialize)]
pub struct Leaf {
    pub relation: u32,
    /// How each field's values were found in its rows, and how many attributes it had.
    fields: BTreeMap<String, String>,
    attributes: usize,
    /// A hash of the versions of those attributes.
    version: u64,
    pub heap: Heap,
    /// It can have cold rows.
    pub is_real: bool,
    /// The names of its cold files as sources begin with this.
    pub cold_prefix: String,
    /// The cutoff below which the exported cold rows are known to be.
    pub cutoff: Option<String>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Heap {
    /// Its name as a source. A new name makes the exported rows count as deleted, and all others as new.
    pub source: String,
    /// The tablespace and the number of the file.
    file: [u32; 2],
    /// The end of the WAL before the last snapshot, and the size after it.
    pub position: u64,
    pub blocks: u32,
    pub horizon: Horizon,
    /// The pages that the next step must read even if they do not change, because a transaction was still running or because
    /// they have rows to export.
    pub pending: Bitmap,
}

fn new_name() -> String {
    let mut bytes = [0; 12];
    assert!(crate::pg::process::fill_randomly(&mut bytes), "the system has random numbers");
    hex::encode(bytes)
}

fn file_of(leaf: Rel<'_>) -> [u32; 2] {
    leaf.read(|entry| [entry.rd_locator.spcOid.to_u32(), entry.rd_locator.relNumber.to_u32()])
}

fn expression_of(tables: (Rel<'_>, Rel<'_>), virtual_column: &str) -> String {
    // SAFETY: the expression lives in the current memory context, and only its text leaves this function.
    unsafe {
        let expression = virtual_expression(Builder::current(), tables, virtual_column);
        catalog::text(pgrx::pg_sys::nodeToString(expression.as_ptr().cast()))
    }
}

impl Heap {
    fn new(leaf: Rel<'_>) -> Self {
        let (horizon, pending) = Default::default();
        Self { source: new_name(), file: file_of(leaf), position: 0, blocks: 0, horizon, pending }
    }

    pub fn is_new(&self) -> bool {
        self.position == 0
    }

    /// Whether a heap can be compared with what was exported from it, at this position and with this `xmax`.
    pub fn continues(&self, leaf: Rel<'_>, position: u64, xmax: u64) -> bool {
        self.file == file_of(leaf) && self.position <= position && self.horizon.reaches(xmax)
    }
}

impl Leaf {
    /// Returns the state with which a step begins. It keeps as much of the `former` one as still describes the exported rows.
    pub fn next(
        former: Option<Self>,
        (root, leaf): (Rel<'_>, Rel<'_>),
        outputs: &[Output],
        (position, xmax): (u64, u64),
    ) -> Self {
        let writers = catalog::writers_of_columns(leaf.oid()).flat_map(|writer| writer.into_inner().to_le_bytes());
        let mut next = Self {
            relation: leaf.oid().to_u32(),
            fields: BTreeMap::new(),
            attributes: leaf.descriptor().count(),
            version: io::hash(&Vec::from_iter(writers)),
            heap: Heap::new(leaf),
            is_real: is_real_table(leaf.oid()),
            cold_prefix: new_name(),
            cutoff: None,
        };
        let mut has_same_values = true;
        for output in outputs {
            let (id, attribute) =
                (output.field["id"].to_string(), leaf.descriptor().column(number_in(leaf, &output.name)));
            let origin = match attribute.is_stored() {
                true => attribute.attnum.to_string(),
                false => expression_of((root, leaf), &output.name),
            };
            has_same_values &= former.as_ref().is_some_and(|former| match former.fields.get(&id) {
                Some(known) => *known == origin,
                // Readers take a field that a file lacks for NULL.
                None => {
                    attribute.attnum as usize > former.attributes && attribute.is_stored() && !attribute.atthasmissing
                }
            });
            next.fields.insert(id, origin);
        }
        // No file may keep the values of a column that has been dropped or omitted.
        let keeps_all_fields = |former: &Self| former.fields.keys().all(|id| next.fields.contains_key(id));
        let Some(former) = former.filter(|former| has_same_values && keeps_all_fields(former)) else { return next };
        // An ALTER TABLE that rewrites a heap can give the cold rows other values without new files, and even the same types.
        if former.heap.file == next.heap.file || former.version == next.version {
            (next.cold_prefix, next.cutoff) = (former.cold_prefix, former.cutoff);
        }
        if former.heap.continues(leaf, position, xmax) {
            next.heap = former.heap;
        }
        next
    }
}

/// Returns the tables of a location that can be exported. It sees all that has been committed.
pub fn jobs(url: &str) -> Vec<Job> {
    let found = Spi::get_one_with_args::<JsonB>("SELECT coldfront._tables_to_export($1)", &[url.into()]);
    let JsonB(found) = found.ok().flatten().expect("the function returns one value");
    serde_json::from_value(found).expect("the function has the expected result")
}

pub fn load_files(table: i64) -> Vec<DataFile> {
    let mut files = BTreeMap::<String, DataFile>::new();
    let read = Spi::connect_mut(|client| {
        for row in client.update(include_str!("../../sql/query/published_files.sql"), None, &[table.into()])? {
            let (name, stored) = (row.get::<String>(1)?.unwrap_or_default(), row.get::<&[u8]>(4)?.unwrap_or_default());
            match row.get::<String>(2)?.map(|data_file| files.get_mut(&data_file)) {
                Some(file) => file.expect("data files come first").deletes.push((name, decode::<Rows>(stored))),
                None => {
                    let (bytes, content) = (row.get::<i64>(3)?.unwrap_or_default().cast_unsigned(), decode(stored));
                    files.insert(name.clone(), DataFile { name, bytes, content, deletes: Vec::new() });
                }
            }
        }
        Ok::<_, pgrx::spi::Error>(())
    });
    read.expect("the query is valid");
    files.into_values().collect()
}

fn decode<T: DeserializeOwned>(stored: &[u8]) -> T {
    seek::decode(stored).expect("the rows of a published file can be decoded").0
}

/// Records a new data file, or with `data_file` a new delete file.
pub fn add_file(table: i64, file: Written, data_file: Option<&str>, rows: &impl Serialize) {
    let stored = seek::encode(rows);
    let (bytes, count) = (file.bytes.cast_signed(), file.rows.cast_signed());
    let arguments: [DatumWithOid; 7] = [
        table.into(),
        file.name.into(),
        data_file.into(),
        bytes.into(),
        count.into(),
        file.entry.into(),
        stored.into(),
    ];
    Spi::run_with_args("SELECT coldfront._add_published_file($1, $2, $3, $4, $5, $6, $7)", &arguments)
        .expect("the query is valid");
}

/// The argument of `coldfront._end_export()`.
#[derive(Serialize)]
pub struct Outcome {
    pub state: State,
    pub relations: Vec<u32>,
    pub fields: Vec<serde_json::Value>,
    pub last_field_id: i32,
    pub choices: Choices,
    /// The data files and the delete files that have left the table.
    pub removed: Vec<String>,
    /// An estimate of the rows that later steps have to export.
    pub remaining_rows: u64,
    /// `None` if it has not changed.
    pub adjusted_rows: Option<u64>,
    pub has_purged: bool,
    pub has_lost_column: bool,
}
