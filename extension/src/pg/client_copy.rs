//! Exchanges the content of a file with the client in the COPY subprotocol, which PostgreSQL offers only for its own formats.

use std::ffi::{c_char, c_int};

use pgrx::{PgSqlErrorCode, ereport, pg_sys, pg_sys::ffi::pg_guard_ffi_boundary};

/// `PQ_LARGE_MESSAGE_LIMIT`.
const MESSAGE_MAX_BYTES: c_int = 0x3fff_fffe;

/// The leading members of `PQcommMethods` in `libpq/libpq.h`.
#[repr(C)]
struct Methods {
    reset: unsafe extern "C-unwind" fn(),
    flush: unsafe extern "C-unwind" fn() -> c_int,
    flush_if_writable: unsafe extern "C-unwind" fn() -> c_int,
    is_send_pending: unsafe extern "C-unwind" fn() -> bool,
    put_message: unsafe extern "C-unwind" fn(c_char, *const u8, usize) -> c_int,
}

super::layouts::check_layout!(Methods {
    reset: OFFSET_PQcommMethods_comm_reset,
    flush: OFFSET_PQcommMethods_flush,
    put_message: OFFSET_PQcommMethods_putmessage,
});

unsafe extern "C-unwind" {
    static PqCommMethods: *const Methods;
    fn pq_startmsgread();
    fn pq_getbyte() -> c_int;
    fn pq_getmessage(message: pg_sys::StringInfo, max_bytes: c_int) -> c_int;
}

pub fn has_client() -> bool {
    // SAFETY: the variable belongs to this process.
    unsafe { pg_sys::whereToSendOutput == pg_sys::CommandDest::DestRemote }
}

fn put(kind: u8, body: &[u8]) {
    // SAFETY: the methods are set at process start. After a lost connection, the next check for interrupts ends the session.
    unsafe { pg_guard_ffi_boundary(|| ((*PqCommMethods).put_message)(kind as c_char, body.as_ptr(), body.len())) };
}

/// Announces one column.
fn begin(kind: u8, is_binary: bool) {
    put(kind, &[is_binary.into(), 0, 1, 0, is_binary.into()]);
}

/// Sends the parts that `next` returns.
pub fn send<E>(is_binary: bool, mut next: impl FnMut() -> Result<Option<Vec<u8>>, E>) -> Result<(), E> {
    begin(b'H', is_binary);
    while let Some(bytes) = next()? {
        put(b'd', &bytes);
    }
    put(b'c', &[]);
    Ok(())
}

/// Passes each part to `take`. After an error, PostgreSQL ignores the rest of the client's data.
pub fn receive<E>(is_binary: bool, mut take: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
    begin(b'G', is_binary);
    // SAFETY: a message is read whole or not at all, because cancellation is held off. An error resets that counter.
    unsafe {
        pg_guard_ffi_boundary(|| ((*PqCommMethods).flush)());
        let message = pg_sys::makeStringInfo();
        loop {
            pg_sys::QueryCancelHoldoffCount += 1;
            let kind = pg_guard_ffi_boundary(|| {
                pq_startmsgread();
                u8::try_from(pq_getbyte()).ok().filter(|_| pq_getmessage(message, MESSAGE_MAX_BYTES) == 0)
            });
            pg_sys::QueryCancelHoldoffCount -= 1;
            super::interrupts::serve();
            let body = std::slice::from_raw_parts((*message).data.cast::<u8>(), (*message).len as usize);
            let (code, problem) = match kind {
                Some(b'd') => {
                    take(body)?;
                    continue;
                }
                Some(b'c') => return Ok(()),
                // Clients may send Flush and Sync before they know that the statement is a COPY.
                Some(b'H' | b'S') => continue,
                Some(b'f') => {
                    let reason = String::from_utf8_lossy(body);
                    (
                        PgSqlErrorCode::ERRCODE_QUERY_CANCELED,
                        format!("COPY from stdin failed: {}", reason.trim_end_matches('\0')),
                    )
                }
                Some(other) => (
                    PgSqlErrorCode::ERRCODE_PROTOCOL_VIOLATION,
                    format!("unexpected message type 0x{other:02X} during COPY from stdin"),
                ),
                None => (
                    PgSqlErrorCode::ERRCODE_CONNECTION_FAILURE,
                    "unexpected EOF on client connection during COPY".into(),
                ),
            };
            ereport!(ERROR, code, problem);
        }
    }
}
