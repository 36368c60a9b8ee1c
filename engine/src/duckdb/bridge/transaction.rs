//! The Rust side of `../shim/transaction.hpp`.

use std::ffi::c_char;

use libduckdb_sys as ffi;

use super::Text;
use crate::duckdb::{Connection, Error};

/// What a connection's explicit transaction has written.
#[repr(C)]
pub struct TransactionStatus {
    pub is_open: bool,
    /// It has changed objects that DuckDB stores itself, including temporary ones.
    pub writes_own_tables: bool,
    pub writes_other_catalog: bool,
}

unsafe extern "C" {
    fn cf_transaction_status(connection: ffi::duckdb_connection) -> TransactionStatus;
    fn cf_attach_hidden(
        connection: ffi::duckdb_connection,
        name: Text<'_>,
        path: Text<'_>,
        options: *const Text<'_>,
        count: usize,
    ) -> *mut c_char;
}

impl Connection {
    /// No statement may be running on the connection.
    pub fn transaction_status(&mut self) -> TransactionStatus {
        // SAFETY: the connection is open and borrowed exclusively.
        unsafe { cf_transaction_status(self.handle()) }
    }

    /// Attaches a catalog that `SHOW ALL TABLES` and similar statements omit.
    pub fn attach_hidden(&mut self, name: &str, path: &str, options: &[[&str; 2]]) -> Result<(), Error> {
        let options: Vec<Text<'_>> = options.iter().flatten().map(|text| Text::new(text.as_bytes())).collect();
        let (name, path) = (Text::new(name.as_bytes()), Text::new(path.as_bytes()));
        // SAFETY: the connection is open and the texts outlive the call. The result is null or a NUL-terminated string
        // from malloc, which is freed once.
        unsafe {
            let message = cf_attach_hidden(self.handle(), name, path, options.as_ptr(), options.len());
            let outcome = if message.is_null() { Ok(()) } else { Err(Error::from_c(message)) };
            ffi::duckdb_free(message.cast());
            outcome
        }
    }
}
