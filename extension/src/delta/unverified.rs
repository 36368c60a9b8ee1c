//! The error of a step that moves rows, and finds that their copies differ from the rows that it is removing.

use coldfront_core::sqlstate;

use crate::error::Error;

/// `detail` may have counts, but no values of rows, because monitoring roles see it.
pub fn error(relation: &str, detail: impl Into<String>) -> Error {
    Error::Refused {
        sqlstate: sqlstate::DATA_CORRUPTED,
        message: format!("coldfront: could not verify the rows of {relation} that were being moved"),
        detail: Some(detail.into()),
        hint: Some("No row was moved. If another attempt fails too, check the server's memory and disks.".into()),
    }
}
