//! The columns of a relation whose values are sent to the engine.

use coldfront_core::types::ColumnType;
use pgrx::pg_sys;
use serde::{Deserialize, Serialize};

use super::column_types;
use crate::{
    error::{Error, Result},
    pg::{
        catalog,
        handles::{Rel, Slot},
    },
};

/// One column that is written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    pub attribute: i16,
    pub ty: ColumnType,
    pub name: String,
}

/// Returns the wanted columns of a relation in attribute order, skipping dropped ones.
pub fn targets(relation: Rel<'_>, wanted: impl Fn(i32) -> bool) -> Result<Vec<Target>> {
    let (descriptor, mut out) = (relation.descriptor(), Vec::new());
    for column in descriptor.columns().filter(|column| wanted(column.attnum.into())) {
        let name = catalog::name(&column.attname);
        let ty = column_type(column.atttypid, column.atttypmod, relation.oid(), &name)?;
        out.push(Target { attribute: column.attnum, ty, name });
    }
    // The lake needs a column, so that of a real table without columns has one that is always NULL.
    if descriptor.columns().next().is_none() {
        out.push(Target { attribute: 0, ty: ColumnType::Text, name: "coldfront_no_columns".into() });
    }
    Ok(out)
}

/// Returns the lake's type for a column, or an error that names the column.
pub fn column_type(type_oid: pg_sys::Oid, typmod: i32, relation: pg_sys::Oid, name: &str) -> Result<ColumnType> {
    column_types::column_type(type_oid, typmod).map_err(|why| {
        Error::refused(
            coldfront_core::sqlstate::FEATURE_NOT_SUPPORTED,
            format!(
                "coldfront: column \"{name}\" of {} has a type that Iceberg cannot store: {why}",
                catalog::qualified_name(relation)
            ),
            why.hint(),
        )
    })
}

/// The numbers and the PostgreSQL types of the columns for which converters were made.
pub struct SourceColumns(Vec<(i16, pg_sys::Oid)>);

impl SourceColumns {
    pub fn of(relation: Rel<'_>, targets: &[Target]) -> Self {
        let numbers = targets.iter().map(|target| target.attribute).filter(|number| *number > 0);
        Self(numbers.map(|number| (number, relation.descriptor().column(number).atttypid)).collect())
    }

    pub fn numbers(&self) -> impl Iterator<Item = i16> {
        self.0.iter().map(|(number, _)| *number)
    }

    /// Panics if the converters would misread a row.
    pub fn check(&self, row: Slot<'_>) {
        let fits = self.0.iter().all(|(number, ty)| row.descriptor().column(*number).atttypid == *ty);
        assert!(fits, "a row has the column types of its table");
    }
}
