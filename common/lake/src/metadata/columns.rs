//! Pairs the fields of a schema with the columns of PostgreSQL. See [`column_names`].

use std::collections::HashSet;

use coldfront_core::column_names;
use iceberg::spec::{NestedField, NestedFieldRef, Schema, Type};

/// Returns the name of the column that a top-level field stores.
pub fn name_of(field: &NestedField) -> &str {
    column_names::of_field(&field.name)
}

/// Returns the top-level field that stores a column.
pub fn field_of<'a>(schema: &'a Schema, column: &str) -> Option<&'a NestedFieldRef> {
    schema.as_struct().fields().iter().find(|field| name_of(field) == column)
}

/// The names that the fields of a schema occupy. They are in lower case, because most engines ignore case.
#[derive(Default)]
pub struct TakenNames(HashSet<String>);

impl TakenNames {
    pub fn of(fields: &[NestedFieldRef]) -> Self {
        Self(fields.iter().flat_map(|field| paths(&field.name, &field.field_type)).collect())
    }

    /// Chooses the name of the field for a new or renamed column.
    pub fn choose(&mut self, column: &str, kind: &Type) -> String {
        let is_taken = paths(column, kind).iter().any(|path| self.0.contains(path));
        let name =
            if is_taken || column_names::is_reserved(column) { column_names::alias(column) } else { column.to_owned() };
        self.0.extend(paths(&name, kind));
        name
    }
}

/// Iceberg joins the names of a field and its members with dots, and requires all such paths to differ.
fn paths(name: &str, kind: &Type) -> Vec<String> {
    let member = |field: &NestedFieldRef| paths(&format!("{name}.{}", field.name), &field.field_type);
    let mut found: Vec<String> = match kind {
        Type::Primitive(_) => Vec::new(),
        Type::Struct(members) => members.fields().iter().flat_map(member).collect(),
        // The members of a list's elements can also be named without the word "element".
        Type::List(list) => [member(&list.element_field), paths(name, &list.element_field.field_type)].concat(),
        Type::Map(map) => [member(&map.key_field), member(&map.value_field)].concat(),
    };
    found.push(name.to_lowercase());
    found
}
