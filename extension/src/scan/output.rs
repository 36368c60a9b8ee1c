//! Describes a column of the engine's result.

use coldfront_core::{quote, types::ColumnType};
use serde::{Deserialize, Serialize};

use crate::convert::nested;

/// How a slot attribute is computed from the engine's result columns, which are in the order of the outputs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Output {
    /// One result column.
    Column { attribute: i16, ty: ColumnType, typmod: i32, name: String },
    /// Two result columns, a sum and a count, from which PostgreSQL computes `avg`.
    Average { attribute: i16, scale: i8, name: String },
}

impl Output {
    /// Returns the select list item that reads this column of a base table.
    pub fn of_table(&self) -> String {
        match self {
            Self::Column { ty: ColumnType::Nested, name, .. } => nested::to_json(&quote::ident(name)),
            Self::Column { ty, name, .. } => ty.to_wire(&nested::read(*ty, &quote::ident(name))),
            Self::Average { .. } => unreachable!("averages come from upper scans"),
        }
    }
}
