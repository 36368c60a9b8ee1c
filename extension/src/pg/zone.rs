//! Reads PostgreSQL's time zone rules, for the engine and for fingerprints.

use std::{
    cell::RefCell,
    collections::HashMap,
    ffi::{CStr, CString},
};

use coldfront_core::zone::Zone;
use pgrx::pg_sys;

use super::{config, io, subxact};

/// A Unix time before PostgreSQL's earliest timestamp, which is in 4714 BC.
const BEGINNING: i64 = -211_000_000_000;
/// A Unix time in the year 2500. Zone rules do not change after 2038, so the preceding 400 years repeat from then on.
const END: i64 = 16_725_225_600;

thread_local! {
    /// The most recently used zone and its serialized rules.
    static LAST: RefCell<(Option<LoadedZone>, String)> = RefCell::default();
    static FINGERPRINTS: RefCell<HashMap<LoadedZone, u64>> = RefCell::default();
}

/// A time zone that PostgreSQL has loaded. It is never freed or moved.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct LoadedZone(*mut pg_sys::pg_tz);

impl LoadedZone {
    fn of_session() -> Self {
        // SAFETY: the variable belongs to this process, and is set at its start.
        Self(unsafe { pg_sys::session_timezone })
    }

    /// Returns the zone that has this name, regardless of abbreviations.
    pub fn load(name: &CStr) -> Option<Self> {
        // SAFETY: the name is a C string.
        let zone = unsafe { pg_sys::pg_tzset(name.as_ptr()) };
        (!zone.is_null()).then_some(Self(zone))
    }

    /// Returns the zone that a name or an abbreviation means in this session.
    fn meant_by(name: &CStr) -> Self {
        // SAFETY: the name is a C string. An unknown name raises an ERROR.
        Self(unsafe { pg_sys::DecodeTimezoneNameToTz(name.as_ptr()) })
    }

    /// Returns the offset at a Unix time, and the time and the offset of the next change.
    pub fn at(self, time: i64) -> (i64, Option<(i64, i64)>) {
        let (mut before, mut after, mut change) = (0, 0, 0);
        // SAFETY: the zone is loaded, and the other pointers refer to local variables.
        let found = unsafe {
            pg_sys::pg_next_dst_boundary(&time, &mut before, &mut 0, &mut change, &mut after, &mut 0, self.0)
        };
        (before, (found == 1).then_some((change, after)))
    }

    fn rules(self) -> Zone {
        let (first, mut next) = self.at(BEGINNING);
        let mut changes = Vec::new();
        while let Some((time, offset)) = next {
            if time >= END {
                return Zone::new(first, changes, Some(END));
            }
            changes.push((time, offset));
            next = self.at(time).1;
        }
        Zone::new(first, changes, None)
    }

    fn fingerprint(self) -> u64 {
        let compute = || io::hash(self.rules().to_string().as_bytes());
        FINGERPRINTS.with_borrow_mut(|all| *all.entry(self).or_insert_with(compute))
    }
}

/// Returns the kind of a name, and either its fixed offset or its zone.
fn decode(name: &CStr) -> (i32, i32, Option<LoadedZone>) {
    let (mut offset, mut zone) = (0, std::ptr::null_mut());
    // SAFETY: the C string and the output pointers are valid. An unknown name raises an ERROR.
    let kind = unsafe { pg_sys::DecodeTimezoneName(name.as_ptr(), &raw mut offset, &raw mut zone) };
    (kind, offset, (!zone.is_null()).then_some(LoadedZone(zone)))
}

/// Whether `AT TIME ZONE` resolves a name to a zone or a fixed offset, rather than to an abbreviation whose meaning has
/// changed over time.
pub fn is_unambiguous(name: &str) -> bool {
    let Ok(name) = CString::new(name) else { return false };
    decode(&name).0 as u32 != pg_sys::TZNAME_DYNTZ
}

/// Returns the offsets that the session's zone has between two Unix times, and the times at which they change.
pub fn of_session_between(start: i64, end: i64) -> (Vec<i64>, Vec<i64>) {
    let zone = LoadedZone::of_session();
    let (first, next) = zone.at(start);
    let changes = std::iter::successors(next, |(time, _)| zone.at(*time).1).take_while(|(time, _)| *time <= end);
    let (times, mut offsets): (Vec<_>, Vec<_>) = changes.unzip();
    offsets.insert(0, first);
    (offsets, times)
}

/// Identifies the rules of the session's zone.
pub fn fingerprint_of_session() -> u64 {
    LoadedZone::of_session().fingerprint()
}

/// Identifies what `AT TIME ZONE` makes of a name in this session. Returns `None` if it does not know the name.
pub fn fingerprint(name: &str) -> Option<(i32, i32, Option<u64>)> {
    let name = CString::new(name).ok()?;
    let is_zone = LoadedZone::load(&name).is_some();
    let (kind, offset, zone) = if is_zone { decode(&name) } else { subxact::attempt(|| decode(&name))? };
    Some(match kind as u32 {
        pg_sys::TZNAME_FIXED_OFFSET => (kind, offset, None),
        _ => (kind, 0, zone.map(LoadedZone::fingerprint)),
    })
}

/// Whether the session takes the name of a zone for an abbreviation with another offset, as it takes `UTC` after
/// `SET TimeZone = 'UTC+3'`.
pub fn is_redefined(name: &CStr) -> bool {
    /// A Unix time in January 2020. A name such as `CET` usually stands for the winter time of its zone.
    const WINTER: i64 = 1_579_000_000;
    let offset = |zone: LoadedZone| zone.at(WINTER).0;
    LoadedZone::load(name).is_none_or(|zone| offset(zone) != offset(LoadedZone::meant_by(name)))
}

/// Serializes the rules of a named zone, or of the session's zone, for the engine.
pub fn text(name: Option<&str>) -> String {
    let zone = match name.and_then(|name| CString::new(name).ok()) {
        Some(name) => LoadedZone::meant_by(&name),
        None => LoadedZone::of_session(),
    };
    LAST.with_borrow_mut(|(known, text)| {
        if *known != Some(zone) {
            *text = zone.rules().to_string();
            *known = Some(zone);
        }
        text.clone()
    })
}

/// Runs `f` with UTC as the session's time zone, which is restored also during unwinding.
pub fn in_utc<T>(f: impl FnOnce() -> T) -> T {
    let utc = LoadedZone::load(c"GMT").expect("this zone needs no file");
    // SAFETY: the variable is static, and accepts any loaded zone.
    unsafe { config::with_value(&raw mut pg_sys::session_timezone, utc.0, f) }
}
