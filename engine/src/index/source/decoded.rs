//! Takes the rows that an index has listed from the cache of decoded columns, if reports have put their columns there.
//!
//! A lookup adds nothing to that cache, because decoding a whole row group would take a thousand times as long as it does.

use std::sync::Arc;

use coldfront_core::index::seek::push_value;
use iceberg::spec::PrimitiveType as P;
use metrics::counter;

use super::data_file::OpenFile;
use super::plain::signed;
use super::schema::Field;
use super::values::{fixed, uuid_text};
use crate::duckdb::decoded::Column;
use crate::duckdb::table_scan::Scalar;
use crate::metrics as names;
use crate::scan::column_key;

/// Fewer rows are found in their pages in the time that it takes to look for the column.
const ROWS_MIN: usize = 4;

pub struct DecodedColumn(Arc<Column>, P);

impl DecodedColumn {
    pub fn find(file: &OpenFile<'_>, group: usize, field: &Field, rows: usize) -> Option<Self> {
        let (kind, leaf) = (field.kind().as_primitive_type()?, file.leaves(field).start);
        (rows >= ROWS_MIN && file.footer.columns[leaf].0 == Some(field.iceberg.id)).then_some(())?;
        let column =
            file.io.objects.cache.columns.get(column_key(&file.footer, leaf, kind, None).block(group as u64))?;
        counter!(names::COLUMN_CACHE_HITS).increment(1);
        Some(Self(column, kind.clone()))
    }

    /// Appends the value of a row, which is counted from the start of its group, as a reply has it.
    pub fn push(&self, row: usize, values: &mut Vec<u8>) {
        let Self(column, kind) = self;
        let Some(cell) = column.cell(row) else { return push_value(values, None) };
        let integer = || signed(cell.iter().rev()).unwrap_or_else(|| i128::from_le_bytes(fixed(cell)));
        match kind {
            P::String | P::Binary => push_value(values, Some(column.string(cell))),
            P::Decimal { .. } => push_value(values, Some(&integer().to_le_bytes())),
            P::Uuid => push_value(values, Some(&uuid_text(Scalar::uuid_bytes(integer())))),
            _ => push_value(values, Some(cell)),
        }
    }
}
