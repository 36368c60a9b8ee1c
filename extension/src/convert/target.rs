//! The columns of a relation whose values are sent to the engine.

use coldfront_core::types::ColumnType;
use pgrx::pg_sys;
use serde::{Deserialize, Serialize};

use super::column_types;
use crate::{
    error::{Error, Result},
    pg::catalog,
};

/// One column that is written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    pub attribute: i16,
    pub ty: ColumnType,
    pub name: String,
}

/// Returns the wanted columns of a relation in attribute order, skipping dropped ones.
///
/// # Safety
/// The relation is open.
pub unsafe fn targets(relation: pg_sys::Relation, wanted: impl Fn(i32) -> bool) -> Result<Vec<Target>> {
    // SAFETY: the relation is open; its descriptor is valid while it is.
    unsafe {
        let descriptor = (*relation).rd_att;
        let mut out = Vec::new();
        for i in 0..(*descriptor).natts {
            let attribute = crate::pg::compat::attribute(descriptor, i);
            if (*attribute).attisdropped || !wanted(i + 1) {
                continue;
            }
            let name = catalog::text((*attribute).attname.data.as_ptr());
            let ty = column_type((*attribute).atttypid, (*attribute).atttypmod, (*relation).rd_id, &name)?;
            out.push(Target { attribute: (i + 1) as i16, ty, name });
        }
        // The lake needs a column, so that of a real table without columns has one that is always NULL.
        if (0..(*descriptor).natts).all(|at| (*crate::pg::compat::attribute(descriptor, at)).attisdropped) {
            out.push(Target { attribute: 0, ty: ColumnType::Text, name: "coldfront_no_columns".into() });
        }
        Ok(out)
    }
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
