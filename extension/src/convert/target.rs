//! The columns of a relation whose values are sent to the engine.

use coldfront_core::types::ColumnType;
use pgrx::pg_sys;
use serde::{Deserialize, Serialize};

use super::{column_types, excerpt::Excerpts, printed_text::Printer, write::Column};
use crate::{
    error::{Error, Result},
    pg::{
        catalog,
        handles::{Rel, Slot},
        types,
    },
};

/// One column that is written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    pub attribute: i16,
    pub ty: ColumnType,
    pub name: String,
    /// The column's type in PostgreSQL, if it comes from a relation.
    source_type: Option<u32>,
    /// The values are sent as the output of their type, even if a table would store another text.
    is_shown: bool,
    /// The only members of a `jsonb` object that the reader looks at.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub members: Option<Vec<String>>,
}

impl Target {
    /// Describes a column whose values do not come from the rows of a relation.
    pub fn new(attribute: i16, ty: ColumnType, name: String) -> Self {
        Self { attribute, ty, name, source_type: None, is_shown: false, members: None }
    }

    /// Describes a column of an export, or of a heap table in raw SQL. A type that a table could not have is sent as its
    /// output. So is `money`, whose readers there expect the amount, and whatever else is stored as another text.
    pub fn shown(attribute: i16, column: &pg_sys::FormData_pg_attribute) -> Self {
        let (as_text, name) =
            (ColumnType::AsText { type_oid: column.atttypid.to_u32() }, catalog::name(&column.attname));
        match column_types::column_type(column.atttypid, column.atttypmod) {
            Ok(ty) if Printer::new(column.atttypid).is_plain() => Self::new(attribute, ty, name),
            _ => Self { is_shown: true, ..Self::new(attribute, as_text, name) },
        }
    }

    pub fn is_shown(&self) -> bool {
        self.is_shown
    }

    pub fn converter(&self) -> Column {
        let mut column = Column::new(self.ty, &self.name);
        column.printer = column.printer.map(|printer| if self.is_shown { printer.unchanged() } else { printer });
        column.excerpts = self.members.as_deref().map(|keys| Box::new(Excerpts::new(keys)));
        column
    }

    /// Whether PostgreSQL has to print each value, which takes longer than aggregating it there.
    pub fn is_printed(&self) -> bool {
        use ColumnType::*;
        self.members.is_none() && matches!(self.ty, Jsonb | Nested | Interval | AsText { .. })
    }

    /// Returns the column's value in a row of its relation. Panics if the row has another type there, which the converter
    /// would misread.
    pub fn value_in(&self, row: Slot<'_>) -> Option<pg_sys::Datum> {
        let at = (self.attribute as usize).checked_sub(1)?;
        let found = row.descriptor().attribute(at).atttypid;
        let fits = |expected: pg_sys::Oid| expected == found || types::base(expected) == types::base(found);
        assert!(self.source_type.is_some_and(|ty| fits(ty.into())), "a row has the column types of its table");
        row.value(at)
    }
}

/// Returns the wanted columns of a relation in attribute order, skipping dropped and virtual ones.
pub fn targets(relation: Rel<'_>, wanted: impl Fn(i32) -> bool) -> Result<Vec<Target>> {
    let (descriptor, mut out) = (relation.descriptor(), Vec::new());
    for column in descriptor.stored_columns().filter(|column| wanted(column.attnum.into())) {
        let name = catalog::name(&column.attname);
        let ty = column_type(column.atttypid, column.atttypmod, relation.oid(), &name)?;
        out.push(Target {
            attribute: column.attnum,
            ty,
            name,
            source_type: Some(column.atttypid.to_u32()),
            is_shown: false,
            members: None,
        });
    }
    // The lake needs a column, so that of a real table without columns has one that is always NULL.
    if descriptor.stored_columns().next().is_none() {
        out.push(Target::new(0, ColumnType::Text, "coldfront_no_columns".into()));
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
