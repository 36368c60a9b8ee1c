//! Runs one statement on another server without blocking.
//!
//! A [`super::remote::Remote`] waits until the server responds, and leaks its socket if it is interrupted while it
//! connects. A caller that has a deadline therefore uses libpq's asynchronous interface, which the server's module
//! `libpqwalreceiver` brings into the process.

use std::{
    ffi::{CStr, CString, c_char, c_int, c_void},
    ptr::null,
    time::{Duration, Instant},
};

use pgrx::pg_sys;

use super::{
    catalog,
    interrupts::{self, Ready},
};

/// Values of `PostgresPollingStatusType` and `ExecStatusType`, which are part of libpq's ABI.
const POLLING_READING: c_int = 1;
const POLLING_WRITING: c_int = 2;
const POLLING_OK: c_int = 3;
const TUPLES_OK: c_int = 2;

type Handle = *mut c_void;

/// Calls a function of libpq. The caller's unsafe block vouches for the signature and the arguments.
macro_rules! pq {
    ($name:literal($($argument:expr => $type:ty),*) -> $result:ty) => {
        std::mem::transmute::<*mut c_void, unsafe extern "C" fn($($type),*) -> $result>(symbol($name))($($argument),*)
    };
}

fn symbol(name: &CStr) -> *mut c_void {
    // SAFETY: the names are C strings. PostgreSQL loads modules and their dependencies into the global scope.
    let found = unsafe {
        if pg_sys::WalReceiverFunctions.is_null() {
            pg_sys::load_file(c"libpqwalreceiver".as_ptr(), false);
        }
        libc::dlsym(libc::RTLD_DEFAULT, name.as_ptr())
    };
    assert!(!found.is_null(), "libpqwalreceiver is linked with libpq");
    found
}

/// A statement on its way to a primary server. Dropping it closes the connection.
pub struct RemoteCall {
    /// May be null, which libpq treats as a connection that has failed.
    connection: Handle,
    /// The statement, until the connection is established.
    unsent: Option<CString>,
    awaits: Ready,
}

impl RemoteCall {
    /// Starts to connect. Of several hosts, a random one comes first, so that a host that hangs does not stop every
    /// attempt. The statement must be short enough for the socket's buffer.
    pub fn start(dsn: &str, sql: &str) -> Self {
        let dsn = CString::new(dsn).unwrap_or_default();
        let options = [
            (c"dbname", dsn.as_c_str()),
            (c"application_name", c"coldfront_request"),
            (c"client_encoding", c"UTF8"),
            (c"target_session_attrs", c"primary"),
            (c"load_balance_hosts", c"random"),
        ];
        let (keys, values): (Vec<_>, Vec<_>) =
            options.iter().map(|(key, value)| (key.as_ptr(), value.as_ptr())).chain([(null(), null())]).unzip();
        // SAFETY: both arrays end with a null pointer, and libpq copies their strings.
        let connection = unsafe {
            pq!(c"PQconnectStartParams"(keys.as_ptr() => *const *const c_char, values.as_ptr() => *const *const c_char, 1 => c_int) -> Handle)
        };
        Self { connection, unsent: Some(CString::new(sql).unwrap_or_default()), awaits: Ready::Write }
    }

    /// Proceeds for at most `limit`. Returns the outcome once it is known, after which it must not be called again.
    pub fn advance(&mut self, limit: Duration) -> Option<Result<(), String>> {
        let began = Instant::now();
        loop {
            let socket = self.socket();
            if socket < 0 {
                return Some(Err(self.message()));
            }
            if interrupts::poll_socket(socket, self.awaits, 0)
                && let Some(outcome) = self.step()
            {
                return Some(outcome);
            }
            let left = limit.checked_sub(began.elapsed())?;
            // The step may have replaced the socket.
            match self.socket() {
                ..0 => {}
                socket => interrupts::wait_socket(socket, self.awaits, left.as_millis() as i64 + 1),
            }
            interrupts::serve();
        }
    }

    fn socket(&self) -> c_int {
        // SAFETY: the connection is null or open.
        unsafe { pq!(c"PQsocket"(self.connection => Handle) -> c_int) }
    }

    fn step(&mut self) -> Option<Result<(), String>> {
        let connection = self.connection;
        // SAFETY: the connection is open and its socket is ready. The result is freed once, and may be null.
        let is_done = unsafe {
            if let Some(sql) = &self.unsent {
                let state = pq!(c"PQconnectPoll"(connection => Handle) -> c_int);
                self.awaits = if state == POLLING_WRITING { Ready::Write } else { Ready::Read };
                if [POLLING_READING, POLLING_WRITING].contains(&state) {
                    return None;
                }
                if state == POLLING_OK
                    && pq!(c"PQsendQuery"(connection => Handle, sql.as_ptr() => *const c_char) -> c_int) == 1
                {
                    self.unsent = None;
                    return None;
                }
                false
            } else if pq!(c"PQconsumeInput"(connection => Handle) -> c_int) == 0 {
                false
            } else if pq!(c"PQisBusy"(connection => Handle) -> c_int) == 1 {
                return None;
            } else {
                let result = pq!(c"PQgetResult"(connection => Handle) -> Handle);
                let status = pq!(c"PQresultStatus"(result => Handle) -> c_int);
                pq!(c"PQclear"(result => Handle) -> ());
                status == TUPLES_OK
            }
        };
        Some(if is_done { Ok(()) } else { Err(self.message()) })
    }

    fn message(&self) -> String {
        // SAFETY: libpq returns a C string for any connection, which is copied at once.
        unsafe { catalog::text(pq!(c"PQerrorMessage"(self.connection => Handle) -> *const c_char)) }.trim().to_owned()
    }
}

impl Drop for RemoteCall {
    fn drop(&mut self) {
        // SAFETY: the connection is null or open, and is not used again.
        unsafe { pq!(c"PQfinish"(self.connection => Handle) -> ()) };
    }
}
