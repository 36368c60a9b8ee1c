//! Columns that only ColdFront sees, because some data files still lack their [default](super::defaults) or have them
//! with a [former type](conversions).
//!
//! Another engine would read NULL from those files, so such a column is left out of the table's current schema, and a
//! table property holds its field instead. New files have it like any other column. Code that reads or writes rows must
//! therefore use [`FullSchema::full_schema`]. The stored schema matters only in requests to a catalog.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use iceberg::TableUpdate;
use iceberg::spec::{NestedField, NestedFieldRef, Schema, SchemaRef, SortOrder, TableMetadata, TableMetadataBuilder};
use serde_json::json;

use super::{conversions, moved_specs};
use crate::error::{InIceberg, LakeError, Result};

/// The fields of the hidden columns, as a JSON array.
pub const PROPERTY: &str = "coldfront.hidden-columns";
/// A user has asked for the hidden columns to be written to all files.
pub const REQUEST_PROPERTY: &str = "coldfront.hidden-columns.requested";

pub trait FullSchema {
    /// Returns the current schema with the hidden columns. It has the ID of the stored one.
    fn full_schema(&self) -> SchemaRef;
}

impl FullSchema for TableMetadata {
    fn full_schema(&self) -> SchemaRef {
        thread_local! {
            /// The last stored schema and property, and their result. A statement asks for it once for each column.
            static LAST: RefCell<Option<(SchemaRef, String, SchemaRef)>> = const { RefCell::new(None) };
        }
        let stored = self.current_schema();
        let Some(property) = self.properties().get(PROPERTY) else { return Arc::clone(stored) };
        LAST.with_borrow_mut(|last| {
            last.take_if(|(schema, text, _)| !Arc::ptr_eq(schema, stored) || text != property);
            let stand_in = |id| conversions::stand_in(self, id).map(|field| field.id);
            let merge = || merged(stored, fields(self), stand_in).map_or_else(|_| Arc::clone(stored), Arc::new);
            Arc::clone(&last.get_or_insert_with(|| (Arc::clone(stored), property.clone(), merge())).2)
        })
    }
}

/// Reads the value of [`PROPERTY`].
pub fn parse(text: &str) -> Option<Vec<NestedFieldRef>> {
    serde_json::from_str(text).ok()
}

/// Returns the fields that the property lists.
pub fn fields(metadata: &TableMetadata) -> Vec<NestedFieldRef> {
    metadata.properties().get(PROPERTY).and_then(|text| parse(text)).unwrap_or_default()
}

pub fn field_ids(metadata: &TableMetadata) -> BTreeSet<i32> {
    fields(metadata).iter().map(|field| field.id).collect()
}

/// Puts each hidden field in the place of its stand-in, or else where it was added. It displaces a column that another
/// program has given the same name.
pub fn merged(
    stored: &Schema,
    hidden: Vec<NestedFieldRef>,
    stand_in: impl Fn(i32) -> Option<i32>,
) -> iceberg::Result<Schema> {
    let mut fields = stored.as_struct().fields().to_vec();
    for field in hidden.into_iter().filter(|field| stored.field_by_id(field.id).is_none()) {
        let former = stand_in(field.id);
        fields.retain(|other| other.name != field.name || Some(other.id) == former);
        if let Some(place) = fields.iter().position(|other| Some(other.id) == former) {
            fields[place] = field;
        } else {
            let place = fields.iter().rposition(|other| other.id < field.id).map_or(0, |last| last + 1);
            fields.insert(place, field);
        }
    }
    with_fields(stored, fields)
}

fn with_fields(model: &Schema, fields: Vec<NestedFieldRef>) -> iceberg::Result<Schema> {
    let builder = Schema::builder().with_schema_id(model.schema_id()).with_fields(fields);
    builder.with_identifier_field_ids(model.identifier_field_ids()).build()
}

/// Fails if new files would lack a column, because the hidden ones do not fit into the stored schema.
pub fn check(what: &str, metadata: &TableMetadata) -> Result<()> {
    let Some(text) = metadata.properties().get(PROPERTY) else { return Ok(()) };
    let full = conversions::file_schema(metadata);
    let is_kept = |field: &NestedFieldRef| full.field_by_id(field.id).is_some();
    let problem = match parse(text).filter(|hidden| hidden.iter().all(is_kept)) {
        None => format!("its property {PROPERTY} is invalid: restore its former value"),
        Some(_) => match metadata.current_schema().as_struct().fields().iter().find(|field| !is_kept(field)) {
            Some(field) => format!("another program has added a second column \"{}\": rename it there", field.name),
            None => return Ok(()),
        },
    };
    Err(LakeError::Refused(format!("cannot write to {what} because {problem}")))
}

/// Whether two schemas differ at most in their IDs.
pub fn is_same_schema(one: &Schema, other: &Schema) -> bool {
    let identifiers = |schema: &Schema| schema.identifier_field_ids().collect::<BTreeSet<_>>();
    one.as_struct() == other.as_struct() && identifiers(one) == identifiers(other)
}

/// Returns the updates that make a schema current. Catalogs disagree about the ID of one that is added for the second
/// time, so a known one is named.
pub fn make_current(metadata: &TableMetadata, schema: Schema) -> Vec<TableUpdate> {
    let make_current = |schema_id| TableUpdate::SetCurrentSchema { schema_id };
    match metadata.schemas_iter().find(|earlier| is_same_schema(earlier, &schema)) {
        Some(earlier) => vec![make_current(earlier.schema_id())],
        None => vec![TableUpdate::AddSchema { schema }, make_current(TableMetadataBuilder::LAST_ADDED)],
    }
}

/// Returns the updates that give a table the columns of `full`, of which exactly those with these IDs are hidden.
/// The stand-ins of the other columns leave the stored schema.
pub fn hide(metadata: &TableMetadata, full: &Schema, ids: &BTreeSet<i32>) -> Result<Vec<TableUpdate>> {
    let all = full.as_struct().fields();
    let former: BTreeSet<_> = all.iter().flat_map(|field| conversions::former_ids(metadata, field.id)).collect();
    let hidden: Vec<_> = all.iter().filter(|field| ids.contains(&field.id)).collect();
    let shown = |field: &NestedFieldRef| match ids.contains(&field.id) {
        true => conversions::stand_in(metadata, field.id)
            .map(|stand_in| Arc::new(NestedField { name: field.name.clone(), ..NestedField::clone(stand_in) })),
        false => Some(Arc::clone(field)),
    };
    let visible = all.iter().filter(|field| !former.contains(&field.id)).filter_map(shown).collect();
    let visible = with_fields(full, visible).in_iceberg("the table's schema")?;
    let layout = [follow_sort_keys(metadata, &visible), moved_specs::add_successors(metadata, &visible)].concat();
    let mut updates = match is_same_schema(&visible, metadata.current_schema()) {
        true => Vec::new(),
        false => make_current(metadata, visible),
    };
    updates.extend(layout);
    updates.push(match hidden.is_empty() {
        true => TableUpdate::RemoveProperties { removals: vec![PROPERTY.into(), REQUEST_PROPERTY.into()] },
        false => TableUpdate::SetProperties { updates: HashMap::from([(PROPERTY.into(), json!(hidden).to_string())]) },
    });
    Ok(updates)
}

/// Returns the updates that move the sort order from the stand-ins that `visible` lacks to their columns.
fn follow_sort_keys(metadata: &TableMetadata, visible: &Schema) -> Vec<TableUpdate> {
    let mut fields = metadata.default_sort_order().fields.clone();
    for key in fields.iter_mut().filter(|key| visible.field_by_id(key.source_id).is_none()) {
        key.source_id = conversions::represented_id(metadata, key.source_id);
    }
    if fields == metadata.default_sort_order().fields {
        return Vec::new();
    }
    // The ID 0 is reserved for the empty order. Any other is reassigned when the update is applied.
    let add = TableUpdate::AddSortOrder { sort_order: SortOrder { order_id: 1, fields } };
    vec![add, TableUpdate::SetDefaultSortOrder { sort_order_id: TableMetadataBuilder::LAST_ADDED.into() }]
}

#[cfg(test)]
mod tests {
    use iceberg::spec::{PrimitiveType, Type};

    use super::*;

    fn columns(fields: &[(i32, &str)]) -> Vec<NestedFieldRef> {
        fields
            .iter()
            .map(|(id, name)| NestedField::optional(*id, name, Type::Primitive(PrimitiveType::Int)).into())
            .collect()
    }

    #[test]
    fn hidden_columns_return_to_their_places() {
        let stored = Schema::builder().with_fields(columns(&[(1, "a"), (4, "d"), (6, "b")])).build().unwrap();
        let full = merged(&stored, columns(&[(2, "b"), (3, "c"), (4, "former d"), (5, "e")]), |_| None).unwrap();
        assert_eq!(full.as_struct().fields(), columns(&[(1, "a"), (2, "b"), (3, "c"), (4, "d"), (5, "e")]));
    }
}
