//! The functions that `shim/file_system.hpp` calls.

use std::mem::MaybeUninit;
use std::sync::Arc;

use super::{Call, Output, Text};
use crate::duckdb::file_system::{FileReader, FileSystem, FileWriter, OpenOptions, Route};

type System = Arc<dyn FileSystem>;
pub(super) type Reader = Arc<dyn FileReader>;
type Writer = Box<dyn FileWriter>;

#[unsafe(no_mangle)]
extern "C" fn cf_fs_route(system: &System, path: Text<'_>) -> Route {
    system.route(&path.string())
}

#[unsafe(no_mangle)]
extern "C" fn cf_fs_open(
    call: &Call<'_>,
    system: &System,
    path: Text<'_>,
    is_immutable: bool,
    size: u64,
    is_optional: bool,
) -> Option<Box<Reader>> {
    let options = OpenOptions { is_immutable, size: (size > 0).then_some(size), is_optional };
    call.run(|caller| system.open(caller, &path.string(), options)).map(Box::new)
}

#[unsafe(no_mangle)]
extern "C" fn cf_fs_create(call: &Call<'_>, system: &System, path: Text<'_>) -> Option<Box<Writer>> {
    call.run(|caller| system.create(caller, &path.string()).map(Some)).map(Box::new)
}

#[unsafe(no_mangle)]
extern "C" fn cf_fs_observe(call: &Call<'_>, system: &System, path: Text<'_>) {
    call.run(|caller| system.observe(caller, &path.string()));
}

#[unsafe(no_mangle)]
extern "C" fn cf_fs_remove(call: &Call<'_>, system: &System, path: Text<'_>) {
    call.run(|caller| system.remove(caller, &path.string()));
}

#[unsafe(no_mangle)]
extern "C" fn cf_fs_list(call: &Call<'_>, system: &System, pattern: Text<'_>, paths: Output) {
    paths.set(&call.run(|caller| system.list(caller, &pattern.string())).join("\0"));
}

#[unsafe(no_mangle)]
extern "C" fn cf_fs_free(_: Option<Box<System>>) {}

#[unsafe(no_mangle)]
extern "C" fn cf_reader_size(reader: &Reader) -> u64 {
    reader.size()
}

#[unsafe(no_mangle)]
extern "C" fn cf_reader_modified(reader: &Reader) -> i64 {
    reader.modified()
}

/// # Safety
/// `buffer` has room for `size` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn cf_reader_read(
    call: &Call<'_>,
    reader: &Reader,
    offset: u64,
    buffer: *mut MaybeUninit<u8>,
    size: usize,
) {
    if size == 0 {
        return;
    }
    // SAFETY: DuckDB allocated `size` bytes for this read and does not touch them until it returns.
    let buffer = unsafe { std::slice::from_raw_parts_mut(buffer, size) };
    call.run(|caller| {
        let mut filled = 0;
        reader.read(caller, offset, size as u64, &mut |piece| {
            buffer[filled..][..piece.len()].write_copy_of_slice(piece);
            filled += piece.len();
        })?;
        if filled == size { Ok(()) } else { Err("unexpected end of file".to_owned()) }
    });
}

#[unsafe(no_mangle)]
extern "C" fn cf_reader_free(_: Option<Box<Reader>>) {}

#[unsafe(no_mangle)]
extern "C" fn cf_writer_write(call: &Call<'_>, writer: &mut Writer, bytes: Text<'_>) {
    call.run(|caller| writer.write(caller, bytes.bytes()));
}

#[unsafe(no_mangle)]
extern "C" fn cf_writer_finish(call: &Call<'_>, writer: &mut Writer) {
    call.run(|caller| writer.finish(caller));
}

#[unsafe(no_mangle)]
extern "C" fn cf_writer_free(_: Option<Box<Writer>>) {}
