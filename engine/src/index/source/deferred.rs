//! Reads the values that a scan has deferred, in the way in which a lookup reads its rows.

use std::sync::{Arc, OnceLock};

use coldfront_core::frame::Failure;
use coldfront_core::index::seek::{Values, push_value};
use coldfront_core::sqlstate;
use futures::future::{BoxFuture, LocalBoxFuture};
use iceberg::spec::{PrimitiveType, TableMetadata, Type};
use uuid::Uuid;

use super::data_file::OpenFile;
use super::room::Room;
use super::schema::{Field, Schema};
use super::values::{fixed, float_list_text};
use crate::duckdb::table_scan::Scalar;
use crate::error::failure;
use crate::index::base::{Error, Result};
use crate::scan::DataFile;
use crate::scan::fetcher::{Column, Decoded, PageReader, PageRequest};
use crate::storage::TableIo;

pub struct DeferredReader {
    metadata: Arc<TableMetadata>,
    /// Most scans defer nothing, and never need this.
    schema: OnceLock<Schema>,
}

impl DeferredReader {
    pub fn new(metadata: Arc<TableMetadata>) -> Self {
        Self { metadata, schema: OnceLock::new() }
    }

    fn field(&self, id: i32) -> Option<&Field> {
        self.schema.get_or_init(|| Schema::of(&self.metadata)).fields.iter().find(|field| field.iceberg.id == id)
    }

    async fn decode(&self, request: &PageRequest<'_>) -> Result<Vec<Vec<u8>>> {
        let field = |column: &Column| self.field(column.field_id).cloned().expect("the field was readable");
        let fields = Vec::from_iter(request.columns.iter().map(field));
        let mut file = OpenFile::open(request.io, request.file).await?;
        file.caches_pages = request.caches_pages;
        let pages = file.read_pages(request.group, &fields, &request.positions).await?;
        let columns = pages.decode(&Room::for_rows(request.positions.len()))?.into_columns();
        let forms = fields.iter().zip(request.columns);
        Ok(columns.into_iter().zip(forms).map(|(values, (field, it))| convert(values, field, it.is_text)).collect())
    }
}

/// Converts the values of a column from the form that a lookup returns to the one that DuckDB needs.
fn convert(values: Vec<u8>, field: &Field, is_text: bool) -> Vec<u8> {
    let change: fn(&[u8]) -> Vec<u8> = match field.kind() {
        Type::Primitive(PrimitiveType::Uuid) if !is_text => uuid_number,
        _ if field.is_float_list() && is_text => |list| float_list_text(list).into_bytes(),
        _ if field.is_float_list() => float_elements,
        _ => return values,
    };
    let mut converted = Vec::with_capacity(values.len());
    Values(&values).for_each(|value| push_value(&mut converted, value.map(change).as_deref()));
    converted
}

fn uuid_number(text: &[u8]) -> Vec<u8> {
    match Scalar::from_uuid(Uuid::try_parse_ascii(text).expect("the reader has printed a UUID").as_u128()) {
        Scalar::Integer(number) => number.to_le_bytes().into(),
        _ => unreachable!("a UUID is an integer"),
    }
}

fn float_elements(list: &[u8]) -> Vec<u8> {
    let element = |value: Option<&[u8]>| [value.map_or([0; 4], fixed), u32::from(value.is_none()).to_le_bytes()];
    Values(list).flat_map(element).flatten().collect()
}

impl PageReader for DeferredReader {
    fn readable<'a>(&'a self, io: &'a TableIo, file: &'a DataFile, mut field_ids: Vec<i32>) -> BoxFuture<'a, Vec<i32>> {
        Box::pin(async move {
            // If the error matters, the scan meets it too.
            let Ok(opened) = OpenFile::open(io, file).await else { return Vec::new() };
            field_ids.retain(|id| self.field(*id).is_some_and(|field| opened.has_single_rows(field)));
            field_ids
        })
    }

    fn read<'a>(&'a self, request: PageRequest<'a>) -> LocalBoxFuture<'a, Result<Decoded, Failure>> {
        Box::pin(async move {
            match self.decode(&request).await {
                Ok(columns) => Ok(Some(columns)),
                Err(Error::Oversized { .. }) => Ok(None),
                Err(cause) => {
                    let message = cause.to_string();
                    cause.tolerate(&request.io.objects)?;
                    Err(failure(sqlstate::DATA_CORRUPTED, message))
                }
            }
        })
    }
}
