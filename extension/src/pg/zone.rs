//! Time zones of PostgreSQL, for the engine.

use std::{cell::RefCell, ffi::CString};

use coldfront_core::zone::Zone;
use pgrx::pg_sys;

/// Before PostgreSQL's first moment, which is in the year 4714 BC.
const BEGINNING: i64 = -211_000_000_000;
/// In the year 2500. Rules of zones are fixed from 2038 on, so that the last 400 years before have all that comes.
const END: i64 = 16_725_225_600;

thread_local! {
    /// The zone that was asked for last, by its address, as text.
    static LAST: RefCell<(usize, String)> = RefCell::default();
}

/// Whether `AT TIME ZONE` takes a name for one zone, and not for an abbreviation whose meaning has changed.
pub fn is_one(name: &str) -> bool {
    let Ok(name) = CString::new(name) else { return false };
    let (mut offset, mut zone) = (0, std::ptr::null_mut());
    // SAFETY: a C string and places for the results; an unknown name is PostgreSQL's ERROR.
    let kind = unsafe { pg_sys::DecodeTimezoneName(name.as_ptr(), &raw mut offset, &raw mut zone) };
    kind as u32 != pg_sys::TZNAME_DYNTZ
}

/// A zone by its name, or that of the session, as the engine reads it.
pub fn text(name: Option<&str>) -> String {
    // SAFETY: a zone stays where it is as long as the process lives.
    let zone = unsafe {
        match name.and_then(|name| CString::new(name).ok()) {
            Some(name) => pg_sys::DecodeTimezoneNameToTz(name.as_ptr()),
            None => pg_sys::session_timezone,
        }
    };
    LAST.with_borrow_mut(|(known, text)| {
        if *known != zone as usize {
            // SAFETY: as above.
            *text = unsafe { read(zone) }.to_string();
            *known = zone as usize;
        }
        text.clone()
    })
}

unsafe fn read(zone: *const pg_sys::pg_tz) -> Zone {
    let (mut first, mut changes, mut moment) = (None, Vec::new(), BEGINNING);
    loop {
        let (mut before, mut after, mut change) = (0, 0, 0);
        let (mut is_summer, mut will_be) = (0, 0);
        // SAFETY: the caller's zone, and places for the results.
        let found = unsafe {
            pg_sys::pg_next_dst_boundary(
                &raw const moment,
                &raw mut before,
                &raw mut is_summer,
                &raw mut change,
                &raw mut after,
                &raw mut will_be,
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
        moment = change;
    }
}
