//! PostgreSQL's authentication interface, for which pgrx has no bindings.

use std::ffi::{CStr, CString, c_char, c_int, c_void};

use pgrx::pg_sys;

use super::{compat, process};

/// The status of a successful authentication.
pub const OK: c_int = pg_sys::STATUS_OK as c_int;

pub type Hook = Option<unsafe extern "C-unwind" fn(*mut pg_sys::Port, c_int)>;

#[repr(C)]
struct ClientConnectionInfo {
    authn_id: *const c_char,
    auth_method: c_int,
}

super::layouts::check_layout!(ClientConnectionInfo {
    authn_id: OFFSET_ClientConnectionInfo_authn_id,
    auth_method: OFFSET_ClientConnectionInfo_auth_method,
});

unsafe extern "C-unwind" {
    pub static mut ClientAuthentication_hook: Hook;
    static mut MyClientConnectionInfo: ClientConnectionInfo;
    static pg_be_scram_mech: c_void;
    fn CheckSASLAuth(
        mechanism: *const c_void,
        port: *mut pg_sys::Port,
        secret: *mut c_char,
        detail: *mut *const c_char,
    ) -> c_int;
    fn get_role_password(role: *const c_char, detail: *mut *const c_char) -> *mut c_char;
    fn hba_authname(method: c_int) -> *const c_char;
    fn pg_be_scram_build_secret(password: *const c_char) -> *mut c_char;
}

/// Returns true if the client of this backend has proved that it knows the password in `pg_authid`.
pub fn used_password() -> bool {
    used_one_of(&[c"scram-sha-256", c"md5", c"password"])
}

/// Returns true if another server has verified the client's password. PAM is not among these methods, because its
/// modules may admit a client without asking for one.
pub fn used_external_password() -> bool {
    used_one_of(&[c"ldap", c"radius"])
}

fn used_one_of(methods: &[&CStr]) -> bool {
    // SAFETY: the variable is process-local, and its method is valid whenever an identity has been set.
    unsafe {
        !MyClientConnectionInfo.authn_id.is_null()
            && methods.contains(&CStr::from_ptr(hba_authname(MyClientConnectionInfo.auth_method)))
    }
}

/// Performs the exchange of the method `scram-sha-256`, and returns its status. If the role is missing or has no valid
/// SCRAM password, PostgreSQL goes through the same steps and then fails.
///
/// # Safety
/// The caller is the authentication hook, and `port` is its argument. An error ends the process without unwinding.
pub unsafe fn demand_password(port: *mut pg_sys::Port) -> c_int {
    let mut detail = std::ptr::null();
    // SAFETY: the hook runs in a transaction, while the client still accepts a request for authentication.
    unsafe {
        let secret = get_role_password(compat::login_name(port).as_ptr(), &raw mut detail);
        CheckSASLAuth(&raw const pg_be_scram_mech, port, secret, &raw mut detail)
    }
}

/// Returns a random password and its SCRAM verifier.
pub fn new_password() -> (String, String) {
    let mut random = [0u8; 32];
    if !process::fill_randomly(&mut random) {
        pgrx::error!("could not generate a random password");
    }
    let password = hex::encode(random);
    let text = CString::new(password.as_str()).unwrap_or_default();
    // SAFETY: the argument and the result are NUL-terminated, and the guard turns an ERROR into a panic.
    let verifier =
        unsafe { CStr::from_ptr(pg_sys::ffi::pg_guard_ffi_boundary(|| pg_be_scram_build_secret(text.as_ptr()))) };
    (password, verifier.to_string_lossy().into_owned())
}
