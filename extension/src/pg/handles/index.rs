//! What the relation cache knows about an open index. These methods raise an error for any other relation.

use pgrx::pg_sys::{self, Oid};

use super::relation::Rel;

/// A copy of the fixed columns of a row in `pg_index`.
#[derive(Clone, Copy)]
pub struct IndexForm {
    pub table: Oid,
    /// The number of key columns, without those of INCLUDE.
    pub key_count: usize,
    pub is_unique: bool,
    pub is_exclusion: bool,
    pub is_immediate: bool,
    pub is_valid: bool,
    pub is_ready: bool,
    pub checks_xmin: bool,
    pub has_distinct_nulls: bool,
}

/// A key column of an index.
#[derive(Clone, Copy)]
pub struct KeyColumn {
    /// The number of the table's column, or zero for an expression.
    pub attribute: i16,
    pub family: Oid,
    /// The input type of the operator class.
    pub input_type: Oid,
    pub collation: Oid,
    /// The flags for DESC and NULLS FIRST.
    pub options: i16,
}

impl<'a> Rel<'a> {
    fn index_row(self) -> &'a pg_sys::FormData_pg_index {
        // SAFETY: an open index keeps its row at one address, and any other relation has none.
        unsafe { self.read(|entry| entry.rd_index).as_ref() }.expect("the relation is an index")
    }

    pub fn index_form(self) -> IndexForm {
        let row = self.index_row();
        IndexForm {
            table: row.indrelid,
            key_count: row.indnkeyatts as usize,
            is_unique: row.indisunique,
            is_exclusion: row.indisexclusion,
            is_immediate: row.indimmediate,
            is_valid: row.indisvalid,
            is_ready: row.indisready,
            checks_xmin: row.indcheckxmin,
            has_distinct_nulls: !row.indnullsnotdistinct,
        }
    }

    /// Returns the table's attribute number for each column, including those of INCLUDE. Zero stands for an expression.
    pub fn index_attributes(self) -> &'a [i16] {
        let row = self.index_row();
        // SAFETY: the vector has an entry for each column, and never changes.
        unsafe { row.indkey.values.as_slice(row.indnatts as usize) }
    }

    /// Like [`Self::index_attributes`], without the columns of INCLUDE.
    pub fn key_attributes(self) -> &'a [i16] {
        &self.index_attributes()[..self.index_form().key_count]
    }

    /// Returns the key column with a zero-based index.
    pub fn key_column(self, at: usize) -> KeyColumn {
        let attribute = self.key_attributes()[at];
        // SAFETY: each array has an entry for each key column, and the index has just been checked against their number.
        unsafe {
            let entry = &*self.as_ptr();
            KeyColumn {
                attribute,
                family: *entry.rd_opfamily.add(at),
                input_type: *entry.rd_opcintype.add(at),
                collation: *entry.rd_indcollation.add(at),
                options: *entry.rd_indoption.add(at),
            }
        }
    }

    pub fn key_columns(self) -> impl ExactSizeIterator<Item = KeyColumn> + Clone {
        (0..self.index_form().key_count).map(move |at| self.key_column(at))
    }

    /// Returns a support function of the key column with a one-based number, or an invalid OID if its class has none.
    pub fn support_function(self, column: i16, function: u32) -> Oid {
        assert!((1..=self.index_form().key_count).contains(&(column as usize)), "the index has the key column");
        // SAFETY: the index is open, and both numbers are checked before the lookup.
        unsafe {
            let count = self.read(|entry| entry.rd_indam).as_ref().map_or(0, |method| method.amsupport);
            assert!((1..=count.into()).contains(&function), "the access method has the support function");
            pg_sys::index_getprocid(self.as_ptr(), column, function as u16)
        }
    }
}
