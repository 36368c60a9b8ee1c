//! Describes the current schema of an Iceberg table to DuckDB.

use std::collections::HashMap;

use coldfront_lake::metadata::{FullSchema, columns, defaults};
use coldfront_lake::parquet::adapt;
use iceberg::spec::{
    DEFAULT_SCHEMA_NAME_MAPPING, MappedField, NameMapping, NestedFieldRef, PrimitiveType, TableMetadata, Type,
};
use libduckdb_sys as ffi;

use super::aliases::Aliases;
use super::statistics::scalar;
use crate::duckdb::table_scan::Column;

/// Lists all fields in preorder.
pub fn columns(metadata: &TableMetadata, aliases: &Aliases) -> Vec<Column> {
    let mut columns = Vec::new();
    for field in metadata.full_schema().as_struct().fields() {
        let at = columns.len();
        add_column(&mut columns, metadata, field);
        if let Some(alias) = aliases.get(columns::name_of(field)) {
            columns[at].name = alias;
        }
    }
    columns
}

fn add_column(columns: &mut Vec<Column>, metadata: &TableMetadata, field: &NestedFieldRef) {
    let children = children(&field.field_type);
    columns.push(Column {
        name: field.name.clone(),
        field_id: field.id,
        type_id: type_id(&field.field_type),
        digits: match *field.field_type {
            Type::Primitive(PrimitiveType::Decimal { precision, scale }) => (precision as u8, scale as u8),
            _ => (0, 0),
        },
        children: children.len(),
        default: defaults::of(metadata, field).as_ref().and_then(scalar),
        nested_default: adapt::nested_default(metadata, field)
            .into_iter()
            .flatten()
            .map(|part| scalar(&part?))
            .collect(),
    });
    children.into_iter().for_each(|child| add_column(columns, metadata, child));
}

fn children(kind: &Type) -> Vec<&NestedFieldRef> {
    match kind {
        Type::Primitive(_) => Vec::new(),
        Type::Struct(members) => members.fields().iter().collect(),
        Type::List(list) => vec![&list.element_field],
        Type::Map(map) => vec![&map.key_field, &map.value_field],
    }
}

fn type_id(kind: &Type) -> ffi::DUCKDB_TYPE {
    let primitive = match kind {
        Type::Struct(_) => return ffi::DUCKDB_TYPE_DUCKDB_TYPE_STRUCT,
        Type::List(_) => return ffi::DUCKDB_TYPE_DUCKDB_TYPE_LIST,
        Type::Map(_) => return ffi::DUCKDB_TYPE_DUCKDB_TYPE_MAP,
        Type::Primitive(primitive) => primitive,
    };
    match primitive {
        PrimitiveType::Boolean => ffi::DUCKDB_TYPE_DUCKDB_TYPE_BOOLEAN,
        PrimitiveType::Int => ffi::DUCKDB_TYPE_DUCKDB_TYPE_INTEGER,
        PrimitiveType::Long => ffi::DUCKDB_TYPE_DUCKDB_TYPE_BIGINT,
        PrimitiveType::Float => ffi::DUCKDB_TYPE_DUCKDB_TYPE_FLOAT,
        PrimitiveType::Double => ffi::DUCKDB_TYPE_DUCKDB_TYPE_DOUBLE,
        PrimitiveType::Decimal { .. } => ffi::DUCKDB_TYPE_DUCKDB_TYPE_DECIMAL,
        PrimitiveType::Date => ffi::DUCKDB_TYPE_DUCKDB_TYPE_DATE,
        PrimitiveType::Time => ffi::DUCKDB_TYPE_DUCKDB_TYPE_TIME,
        PrimitiveType::Timestamp => ffi::DUCKDB_TYPE_DUCKDB_TYPE_TIMESTAMP,
        PrimitiveType::Timestamptz => ffi::DUCKDB_TYPE_DUCKDB_TYPE_TIMESTAMP_TZ,
        PrimitiveType::TimestampNs | PrimitiveType::TimestamptzNs => ffi::DUCKDB_TYPE_DUCKDB_TYPE_TIMESTAMP_NS,
        PrimitiveType::String => ffi::DUCKDB_TYPE_DUCKDB_TYPE_VARCHAR,
        PrimitiveType::Uuid => ffi::DUCKDB_TYPE_DUCKDB_TYPE_UUID,
        PrimitiveType::Fixed(_) | PrimitiveType::Binary => ffi::DUCKDB_TYPE_DUCKDB_TYPE_BLOB,
    }
}

/// The field IDs for files that have none, by parent ID and name. See "Column Projection" in the table specification.
#[derive(Default)]
pub struct FieldIds(HashMap<(Option<i32>, String), i32>);

impl FieldIds {
    /// Uses the table's name mapping. A table without one is read by its current column names.
    pub fn of(metadata: &TableMetadata) -> Self {
        let mut ids = Self::default();
        let mapping = metadata.properties().get(DEFAULT_SCHEMA_NAME_MAPPING);
        match mapping.and_then(|json| serde_json::from_str::<NameMapping>(json).ok()) {
            Some(mapping) => mapping.fields().iter().for_each(|field| ids.add_mapped(None, field)),
            None => metadata.full_schema().as_struct().fields().iter().for_each(|field| ids.add(None, field)),
        }
        ids
    }

    /// Prefers the exact name, but accepts another case, because Hive writes names in lower case.
    pub fn get(&self, parent: Option<i32>, name: &str) -> Option<i32> {
        [name.to_owned(), name.to_lowercase()].into_iter().find_map(|name| self.0.get(&(parent, name)).copied())
    }

    fn insert(&mut self, parent: Option<i32>, name: &str, id: i32) {
        self.0.insert((parent, name.to_owned()), id);
        self.0.entry((parent, name.to_lowercase())).or_insert(id);
    }

    fn add(&mut self, parent: Option<i32>, field: &NestedFieldRef) {
        self.insert(parent, &field.name, field.id);
        children(&field.field_type).into_iter().for_each(|child| self.add(Some(field.id), child));
    }

    fn add_mapped(&mut self, parent: Option<i32>, field: &MappedField) {
        let Some(id) = field.field_id() else { return };
        field.names().iter().for_each(|name| self.insert(parent, name, id));
        field.fields().iter().for_each(|child| self.add_mapped(Some(id), child));
    }
}
