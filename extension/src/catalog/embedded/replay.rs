//! The resource manager that replays the changes of the default warehouse.

use std::{ffi::c_char, io, path::Path};

use coldfront_core::{
    sqlstate,
    warehouse::{
        record::{self, Part},
        redo::Warehouse,
    },
};
use pgrx::{pg_guard, pg_sys};

use crate::{error::Error, pg::wal};

/// Runs once, while libraries are preloaded.
pub fn init() {
    let callbacks = pg_sys::RmgrData {
        rm_redo: Some(redo),
        rm_desc: Some(describe),
        rm_identify: Some(identify),
        ..pg_sys::RmgrData::default()
    };
    wal::register(record::RESOURCE_MANAGER_ID, c"coldfront", callbacks);
}

/// An error stops the recovery, as it does for the file of a relation. Going on would lose rows.
#[pg_guard]
unsafe extern "C-unwind" fn redo(reader: *mut pg_sys::XLogReaderState) {
    // SAFETY: the reader stays at this record until the function returns.
    let record = unsafe { wal::current_record(reader) };
    let root = super::default_warehouse();
    if let Err(error) = apply(&Warehouse { root: Path::new(&root), syncs: wal::syncs_files() }, &record) {
        Error::refused(
            if error.kind() == io::ErrorKind::StorageFull { sqlstate::DISK_FULL } else { sqlstate::IO_ERROR },
            format!("coldfront: could not replay a change of the warehouse {root}: {error}"),
            "Make sure that the directory is mounted, writable and not full, and that this server has the same \
             version of ColdFront as the one that wrote the WAL. Then start the server again.",
        )
        .raise();
    }
}

fn apply(warehouse: &Warehouse<'_>, record: &wal::Record<'_>) -> io::Result<()> {
    let invalid = || io::Error::new(io::ErrorKind::InvalidData, "the record has an unknown format");
    match record.info {
        record::WRITE => warehouse.write(&Part::decode(record.data).ok_or_else(invalid)?),
        record::REMOVE => {
            let names = record::decode_removal(record.data).ok_or_else(invalid)?;
            // After a crash, recovery must not end at an earlier position, at which a table still needs the files.
            wal::flush(record.end);
            for (name, error) in warehouse.remove(&names)? {
                pgrx::warning!("coldfront: could not remove \"{name}\" from the warehouse: {error}");
            }
            Ok(())
        }
        _ => Err(invalid()),
    }
}

/// Describes a record for `pg_walinspect`, and for the context of an error.
#[pg_guard]
unsafe extern "C-unwind" fn describe(output: pg_sys::StringInfo, reader: *mut pg_sys::XLogReaderState) {
    // SAFETY: the reader stays at this record until the function returns.
    let record = unsafe { wal::current_record(reader) };
    let text = match record.info {
        record::WRITE => Part::decode(record.data).map(|Part { name, offset, file_bytes, content }| {
            format!("{name}: {} of {file_bytes} bytes at offset {offset}", content.len())
        }),
        record::REMOVE => record::decode_removal(record.data).map(|names| names.join(" ")),
        _ => None,
    };
    let text = text.unwrap_or_default();
    // SAFETY: `output` is a valid buffer, into which PostgreSQL copies the text.
    unsafe { pg_sys::appendBinaryStringInfo(output, text.as_ptr().cast(), text.len() as i32) };
}

#[pg_guard]
unsafe extern "C-unwind" fn identify(info: u8) -> *const c_char {
    match info & pg_sys::XLR_RMGR_INFO_MASK as u8 {
        record::WRITE => c"WRITE".as_ptr(),
        record::REMOVE => c"REMOVE".as_ptr(),
        _ => std::ptr::null(),
    }
}
