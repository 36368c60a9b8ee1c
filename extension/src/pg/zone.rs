//! Reads PostgreSQL's time zone rules, for the engine and for fingerprints.

use std::{
    cell::RefCell,
    collections::HashMap,
    ffi::{CStr, CString},
};

use coldfront_core::zone::Zone;
use pgrx::pg_sys;

use super::{io, subxact};

/// A Unix time before PostgreSQL's earliest timestamp, which is in 4714 BC.
const BEGINNING: i64 = -211_000_000_000;
/// A Unix time in the year 2500. Zone rules do not change after 2038, so the preceding 400 years repeat from then on.
const END: i64 = 16_725_225_600;

thread_local! {
    /// The address and the serialized rules of the most recently used zone.
    static LAST: RefCell<(usize, String)> = RefCell::default();
    static FINGERPRINTS: RefCell<HashMap<*const pg_sys::pg_tz, u64>> = RefCell::default();
}

/// Whether `AT TIME ZONE` resolves a name to a zone or a fixed offset, rather than to an abbreviation whose meaning has
/// changed over time.
pub fn is_unambiguous(name: &str) -> bool {
    let Ok(name) = CString::new(name) else { return false };
    let (mut offset, mut zone) = (0, std::ptr::null_mut());
    // SAFETY: the C string and the output pointers are valid. An unknown name raises an ERROR.
    let kind = unsafe { pg_sys::DecodeTimezoneName(name.as_ptr(), &raw mut offset, &raw mut zone) };
    kind as u32 != pg_sys::TZNAME_DYNTZ
}

fn fingerprint_of(zone: *const pg_sys::pg_tz) -> u64 {
    // SAFETY: PostgreSQL never frees or moves a time zone that it has loaded.
    let compute = || io::hash(unsafe { read(zone) }.to_string().as_bytes());
    FINGERPRINTS.with_borrow_mut(|all| *all.entry(zone).or_insert_with(compute))
}

/// Identifies the rules of the session's zone.
pub fn fingerprint_of_session() -> u64 {
    // SAFETY: the variable belongs to this process.
    fingerprint_of(unsafe { pg_sys::session_timezone })
}

/// Identifies what `AT TIME ZONE` makes of a name in this session. Returns `None` if it does not know the name.
pub fn fingerprint(name: &str) -> Option<(i32, i32, Option<u64>)> {
    let name = CString::new(name).ok()?;
    let (mut offset, mut zone) = (0, std::ptr::null_mut());
    // SAFETY: the C string and the output pointers are valid. An unknown name raises an ERROR.
    let mut decode = || unsafe { pg_sys::DecodeTimezoneName(name.as_ptr(), &raw mut offset, &raw mut zone) };
    // SAFETY: the name is a C string.
    let is_zone = !unsafe { pg_sys::pg_tzset(name.as_ptr()) }.is_null();
    let kind = if is_zone { decode() } else { subxact::attempt(decode)? };
    Some(match kind as u32 {
        pg_sys::TZNAME_FIXED_OFFSET => (kind, offset, None),
        _ => (kind, 0, Some(fingerprint_of(zone))),
    })
}

/// Whether the session takes the name of a zone for an abbreviation with another offset, as it takes `UTC` after
/// `SET TimeZone = 'UTC+3'`.
pub fn is_redefined(name: &CStr) -> bool {
    /// A Unix time in January 2020. A name such as `CET` usually stands for the winter time of its zone.
    const WINTER: i64 = 1_579_000_000;
    let offset = |zone: *mut pg_sys::pg_tz| {
        let mut offset = 0;
        // SAFETY: the zone is loaded, and the other pointers refer to local variables.
        unsafe { pg_sys::pg_next_dst_boundary(&WINTER, &raw mut offset, &mut 0, &mut 0, &mut 0, &mut 0, zone) };
        offset
    };
    // SAFETY: the name is a C string, which PostgreSQL can decode if it names a zone.
    unsafe {
        let zone = pg_sys::pg_tzset(name.as_ptr());
        zone.is_null() || offset(zone) != offset(pg_sys::DecodeTimezoneNameToTz(name.as_ptr()))
    }
}

/// Serializes the rules of a named zone, or of the session's zone, for the engine.
pub fn text(name: Option<&str>) -> String {
    // SAFETY: PostgreSQL never frees or moves a time zone that it has loaded.
    let zone = unsafe {
        match name.and_then(|name| CString::new(name).ok()) {
            Some(name) => pg_sys::DecodeTimezoneNameToTz(name.as_ptr()),
            None => pg_sys::session_timezone,
        }
    };
    LAST.with_borrow_mut(|(known, text)| {
        if *known != zone as usize {
            // SAFETY: PostgreSQL never frees or moves a time zone that it has loaded.
            *text = unsafe { read(zone) }.to_string();
            *known = zone as usize;
        }
        text.clone()
    })
}

unsafe fn read(zone: *const pg_sys::pg_tz) -> Zone {
    let (mut first, mut changes, mut time) = (None, Vec::new(), BEGINNING);
    loop {
        let (mut before, mut after, mut change) = (0, 0, 0);
        let (mut was_dst, mut is_dst) = (0, 0);
        // SAFETY: `zone` is a loaded time zone, and the other pointers refer to local variables.
        let found = unsafe {
            pg_sys::pg_next_dst_boundary(
                &raw const time,
                &raw mut before,
                &raw mut was_dst,
                &raw mut change,
                &raw mut after,
                &raw mut is_dst,
                zone,
            )
        };
        let first = *first.get_or_insert(before);
        if found != 1 {
            return Zone::new(first, changes, None);
        }
        if change >= END {
            return Zone::new(first, changes, Some(END));
        }
        changes.push((change, after));
        time = change;
    }
}

/// Runs `f` with UTC as the session's time zone, which is restored also during unwinding.
pub fn in_utc<T>(f: impl FnOnce() -> T) -> T {
    struct Restore(*mut pg_sys::pg_tz);
    impl Drop for Restore {
        fn drop(&mut self) {
            // SAFETY: only the backend's single thread accesses the variable, and a zone is never freed.
            unsafe { pg_sys::session_timezone = self.0 };
        }
    }
    // SAFETY: likewise. This zone needs no file, so it always exists.
    let _restore = unsafe {
        let former = Restore(pg_sys::session_timezone);
        pg_sys::session_timezone = pg_sys::pg_tzset(c"GMT".as_ptr());
        former
    };
    f()
}
