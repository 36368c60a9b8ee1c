//! SQL functions that examine the definition of an Iceberg table.

use coldfront_core::{
    column_names,
    frame::{Describe, Description, Kind, Scope},
    ident::{NO_NAMESPACE, TableRef},
    quote, sqlstate,
};
use pgrx::{JsonB, pg_extern};
use serde_json::{Value, json};

use super::engine::read_scope;
use crate::{
    catalog::{lake, registry::parse_table_ref},
    convert::nested,
    engine::{
        client::{Interrupts, decode},
        session,
    },
    error::{OrRaise, Result},
};

pub fn request(table: TableRef, scope: Scope) -> Result<Description> {
    lake::require_configured()?;
    session::ensure_connected()?;
    session::with(|s| {
        s.refuse_doomed()?;
        s.send_write_context(scope, &table.to_string())?;
        decode(&s.connection()?.call(Kind::Describe, Kind::Done, &Describe { table, scope }, Interrupts::Serve)?)
    })
}

fn describe(table_ref: &str) -> Description {
    let mut table = request(parse_table_ref(table_ref), read_scope()).or_raise();
    for column in &mut table.columns {
        column["field"] = column["name"].take();
        column["name"] = column["field"].as_str().map(column_names::of_field).into();
    }
    table
}

#[pg_extern]
fn _column_of_alias(name: &str) -> String {
    column_names::of_field(name).to_owned()
}

#[pg_extern]
fn _describe_lake_table(table_ref: &str) -> JsonB {
    let mut table = describe(table_ref);
    table.columns.iter_mut().for_each(|column| column["storage"] = nested::engine_type(&column["type"]).into());
    JsonB(json!(table))
}

/// Looking up a missing table tests the catalog, its credentials and the warehouse.
#[pg_extern]
fn ensure_attached() {
    match request(TableRef::new(NO_NAMESPACE, "nothing"), Scope::Read(0)) {
        Err(error) if !matches!(error.sqlstate(), sqlstate::UNDEFINED_TABLE | sqlstate::UNDEFINED_SCHEMA) => {
            error.raise()
        }
        _ => {}
    }
}

/// Returns why the engine cannot write to a table that another program created, or NULL if it can.
#[pg_extern]
fn _lake_obstacle(table_ref: &str) -> Option<&'static str> {
    let table = describe(table_ref);
    let mut types = table.columns.iter().map(|column| &column["type"]);
    match table.format_version {
        1 => Some("has format version 1, which does not support row-level deletes"),
        3.. => Some("has a format version above 2"),
        _ => types
            .any(|ty| ty["element"] != "float" && restricts_members(ty))
            .then_some("has lists or structs with required members, or members of a fixed length"),
    }
}

fn restricts_members(ty: &Value) -> bool {
    let mut fields = ty["fields"].as_array().into_iter().flatten();
    let member = |ty: &Value| fixed_length(ty).is_some() || restricts_members(ty);
    ty["element-required"] == true
        || ty.get("element").is_some_and(member)
        || fields.any(|field| field["required"] == true || member(&field["type"]))
}

/// Returns CHECK conditions for the columns of type `fixed`, which PostgreSQL sees as `bytea` of any length.
#[pg_extern]
fn _lake_length_checks(table_ref: &str) -> Vec<String> {
    let check = |column: &Value| {
        Some(format!("octet_length({}) = {}", quote::ident(column["name"].as_str()?), fixed_length(&column["type"])?))
    };
    describe(table_ref).columns.iter().filter_map(check).collect()
}

fn fixed_length(ty: &Value) -> Option<u64> {
    ty.as_str()?.strip_prefix("fixed[")?.strip_suffix(']')?.trim().parse().ok()
}
