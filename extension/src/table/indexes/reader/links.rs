//! Notices a chain: a lookup whose key is the value of a column in the row that the previous lookup has found.

use coldfront_core::types::ColumnType;
use pgrx::pg_sys;

use super::{Reader, Rows};
use crate::table::indexes::encoding::{Encoding, End};

impl Reader {
    /// Returns the number among the reader's columns of one that has this key in the last of the rows. Their memory context may
    /// have been reset.
    pub fn link_to(&self, rows: &Rows, key: &[u8]) -> Option<u32> {
        let (part, last) = (self.index.parts.first().filter(|part| part.is_stored)?, rows.ids.len().checked_sub(1)?);
        let mut own = Vec::with_capacity(key.len());
        let (attribute, _) = rows.columns.iter().find(|(attribute, column)| {
            let ty = match (part.encoding, self.indexes.column(*attribute).map(|it| it.column.ty)) {
                _ if *attribute == part.attribute => return false,
                (Encoding::Integer, Some(ColumnType::Int2)) => pg_sys::INT2OID,
                (Encoding::Integer, Some(ColumnType::Int4)) => pg_sys::INT4OID,
                (Encoding::Integer, Some(ColumnType::Int8)) => pg_sys::INT8OID,
                (Encoding::Uuid, Some(ColumnType::Uuid)) => pg_sys::UUIDOID,
                (Encoding::Text, Some(ColumnType::Text)) => pg_sys::TEXTOID,
                _ => return false,
            };
            own.clear();
            // SAFETY: the encoding takes this type, whose values belong to the column and not to a memory context.
            let encode = |value| unsafe { part.encoding.push(&mut own, (value, ty), part.order, End::Lower) };
            column.get(last).and_then(encode) == Some(true) && own == key
        })?;
        self.attributes.iter().position(|own| own == attribute).map(|at| at as u32)
    }
}
