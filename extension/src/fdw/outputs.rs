//! Chooses the columns that a foreign scan fetches from the engine.

use coldfront_core::types::ColumnType;
use pgrx::pg_sys;

use crate::{
    convert::target::column_type,
    error::Result,
    pg::{
        catalog,
        handles::{OpenRel, Rel},
        tree::{List, Set, Tree},
    },
    scan::{keys::PlannedKey, output::Output},
};

/// Whether the statement writes to this relation.
pub(super) fn is_target(root: Tree<pg_sys::PlannerInfo>, relid: pg_sys::Index) -> bool {
    root.query().result_relation() as pg_sys::Index == relid || root.all_result_relids().contains(relid as i32)
}

/// Returns the columns that upper nodes and local clauses need, and whether row IDs are needed. A physical target list
/// names all columns, but nothing reads the others.
pub(super) fn outputs(
    rel: Tree<pg_sys::RelOptInfo>,
    relation: pg_sys::Oid,
    local: List,
    is_target: bool,
    copies_rows: bool,
) -> Result<(Vec<Output>, bool)> {
    let used = used_attributes(rel, local);
    let whole_row = copies_rows || used.has_attribute(0);
    let outputs =
        columns(open(relation).get(), relation, |attribute| whole_row || used.has_attribute(attribute.into()))?;
    Ok((outputs, is_target || used.has_attribute(pg_sys::SelfItemPointerAttributeNumber)))
}

/// Returns the attributes that the relation's target and some clauses use. Zero stands for the whole row.
pub(super) fn used_attributes<'a>(rel: Tree<'a, pg_sys::RelOptInfo>, clauses: List<'a>) -> Set<'a> {
    Set::of_attributes([rel.reltarget().exprs(), clauses].map(|list| (list.node(), rel.relid())))
}

fn open(relation: pg_sys::Oid) -> OpenRel {
    OpenRel::without_lock(relation).expect("the planner has locked the relation")
}

pub fn all_columns(opened: Rel<'_>, relation: pg_sys::Oid) -> Result<Vec<Output>> {
    columns(opened, relation, |_| true)
}

/// Returns the column of each key.
pub fn key_columns(relation: pg_sys::Oid, keys: &[PlannedKey]) -> Result<Vec<Output>> {
    let opened = open(relation);
    let one = |key: &PlannedKey| columns(opened.get(), relation, |attribute| key.attribute() == Some(attribute));
    Ok(keys.iter().map(one).collect::<Result<Vec<_>>>()?.concat())
}

/// Returns the columns whose attribute numbers satisfy `is_wanted`.
fn columns(opened: Rel<'_>, relation: pg_sys::Oid, is_wanted: impl Fn(i16) -> bool) -> Result<Vec<Output>> {
    let output = |column: &pg_sys::FormData_pg_attribute| {
        let (attribute, name, typmod) = (column.attnum, catalog::name(&column.attname), column.atttypmod);
        let ty = match column_type(column.atttypid, typmod, relation, &name)? {
            ColumnType::Jsonb if catalog::is_nested(relation, attribute) => ColumnType::Nested,
            ty => ty,
        };
        Ok(Output::Column { attribute, ty, typmod, name })
    };
    opened.descriptor().columns().filter(|column| is_wanted(column.attnum)).map(output).collect()
}

/// Returns the SELECT clause of a base scan.
pub fn select_list(outputs: &[Output], with_row_ids: bool) -> String {
    let mut items: Vec<String> = outputs.iter().map(Output::of_table).collect();
    if with_row_ids {
        items.extend(["filename".to_owned(), "file_row_number".to_owned()]);
    }
    if items.is_empty() {
        // The engine requires a column even if PostgreSQL only counts the rows.
        items.push("TRUE".to_owned());
    }
    format!("SELECT {}", items.join(", "))
}
