//! Compares the behavior of a collation with that of the engine, which compares strings bytewise.

use std::{cell::RefCell, collections::HashMap, ffi::c_void};

use coldfront_core::case_mapping::{self, Case};
use pgrx::{IntoDatum, pg_sys};

use super::{io, process, tuples};

/// The [`case_mapping::Exceptions`] of a collation, or `None` if they cannot describe its case conversion.
type Changes = Option<[String; 2]>;

thread_local! {
    static BYTEWISE: RefCell<HashMap<u32, bool>> = RefCell::new(HashMap::new());
    static VERSIONS: RefCell<HashMap<pg_sys::Oid, Option<String>>> = RefCell::default();
    static ENGINE_NAMES: RefCell<HashMap<pg_sys::Oid, Option<String>>> = RefCell::default();
    static CASE_EXCEPTIONS: RefCell<HashMap<(u32, bool), Changes>> = RefCell::new(HashMap::new());
    static FULL_CASE_EXCEPTIONS: RefCell<HashMap<(u32, bool), Option<String>>> = RefCell::new(HashMap::new());
}

/// A collation that differs from [`Case`] in more characters than this is not supported.
const EXCEPTIONS_MAX: usize = 64;

/// Whether equality under a collation is bytewise. An invalid OID means a collation conflict, which PostgreSQL must
/// report.
pub fn is_deterministic(collation: pg_sys::Oid) -> bool {
    // SAFETY: the syscache lookup runs inside a transaction and takes no pointers.
    collation != pg_sys::InvalidOid && unsafe { pg_sys::get_collation_isdeterministic(collation) }
}

/// Whether the order of the collation is the order of UTF-8 bytes: C, POSIX and the code-point locales.
pub fn is_bytewise(collation: pg_sys::Oid) -> bool {
    let key = collation.to_u32();
    if collation == pg_sys::C_COLLATION_OID {
        return true;
    }
    if let Some(known) = BYTEWISE.with_borrow(|cache| cache.get(&key).copied()) {
        return known;
    }
    let answer = locale(collation).is_some_and(|(provider, locale)| locale_is_bytewise(provider, &locale));
    BYTEWISE.with_borrow_mut(|cache| cache.insert(key, answer));
    answer
}

pub fn is_icu(collation: pg_sys::Oid) -> bool {
    locale(collation).is_some_and(|(provider, _)| provider == b'i')
}

/// Returns the version that the library of this process has, which may differ from the one in the catalog.
pub fn version(collation: pg_sys::Oid) -> Option<String> {
    VERSIONS.with_borrow(|cache| cache.get(&collation).cloned()).unwrap_or_else(|| {
        // SAFETY: the function takes an OID, and returns text or NULL.
        let found: Option<String> =
            unsafe { pgrx::direct_function_call(pg_sys::pg_collation_actual_version, &[Some(collation.into())]) };
        VERSIONS.with_borrow_mut(|cache| cache.insert(collation, found.clone()));
        found
    })
}

/// Describes everything that decides how a collation compares strings and converts their case. Many locales have the same
/// version, and another database may have the same OID for another collation.
pub fn definition(collation: pg_sys::Oid) -> String {
    let properties = [
        [pg_sys::Anum_pg_database_datcollate, pg_sys::Anum_pg_collation_collcollate],
        [pg_sys::Anum_pg_database_datctype, pg_sys::Anum_pg_collation_collctype],
        [pg_sys::Anum_pg_database_daticurules, pg_sys::Anum_pg_collation_collicurules],
        super::compat::ICU_LOCALE_ATTRIBUTES,
    ];
    format!(
        "{:?}",
        (properties.map(|columns| property(collation, columns)), is_deterministic(collation), version(collation))
    )
}

/// Returns the name by which the engine opens a deterministic collation without custom rules: its library, version and locale.
pub fn engine_name(collation: pg_sys::Oid) -> Option<String> {
    let find = || match locale(collation).filter(|_| is_deterministic(collation))? {
        (b'c', name) => Some(format!("libc:{}:{name}", version(collation)?)),
        (b'i', _) => {
            let (_, rules) =
                property(collation, [pg_sys::Anum_pg_database_daticurules, pg_sys::Anum_pg_collation_collicurules])?;
            let (_, name) = property(collation, super::compat::ICU_LOCALE_ATTRIBUTES).filter(|_| rules.is_empty())?;
            Some(format!("icu{}:{}:{name}", icu_release()?, version(collation)?))
        }
        _ => None,
    };
    ENGINE_NAMES.with_borrow(|cache| cache.get(&collation).cloned()).unwrap_or_else(|| {
        let found = find();
        ENGINE_NAMES.with_borrow_mut(|cache| cache.insert(collation, found.clone()));
        found
    })
}

/// ICU appends its release to the names of its functions. Before release 55, PostgreSQL interprets parts of a locale itself.
fn icu_release() -> Option<u8> {
    (55..=u8::MAX).rev().find(|release| {
        let name = format!("ucol_open_{release}\0");
        // SAFETY: the name ends with a NUL, and the address is not used.
        !unsafe { libc::dlsym(libc::RTLD_DEFAULT, name.as_ptr().cast()) }.is_null()
    })
}

/// Returns bytes that compare as the text does, except that they do not break ties.
///
/// # Safety
/// The collation [`is_icu`].
pub unsafe fn sort_key(collation: pg_sys::Oid, text: &str) -> Vec<u8> {
    // `utils/pg_locale.h` is not part of the generated bindings.
    unsafe extern "C-unwind" {
        fn pg_newlocale_from_collation(collation: pg_sys::Oid) -> *mut c_void;
        fn pg_strnxfrm(key: *mut u8, room: usize, text: *const u8, length: usize, locale: *mut c_void) -> usize;
    }
    let mut key = vec![0; 2 * text.len() + 16];
    loop {
        let (start, room) = (key.as_mut_ptr(), key.len());
        // SAFETY: both lengths belong to their buffers. The boundary turns an ERROR into an unwinding panic.
        let length = unsafe {
            pg_sys::ffi::pg_guard_ffi_boundary(|| {
                pg_strnxfrm(start, room, text.as_ptr(), text.len(), pg_newlocale_from_collation(collation))
            })
        };
        if length < room {
            key.truncate(length);
            return key;
        }
        key.resize(length + 1, 0);
    }
}

/// Returns the [`case_mapping::Exceptions`] of `upper` or `lower` under a collation, or `None` if the conversion is not
/// character by character. They are found by converting all characters once per session.
pub fn case_exceptions(collation: pg_sys::Oid, case: Case) -> Changes {
    let key = (collation.to_u32(), case == Case::Upper);
    if let Some(known) = CASE_EXCEPTIONS.with_borrow(|cache| cache.get(&key).cloned()) {
        return known;
    }
    let answer = match case {
        Case::Upper if locale(collation).is_some_and(|(provider, _)| provider != b'i') => {
            find_exceptions(collation, case)
        }
        Case::Upper => None,
        // Some collations reveal their multi-character mappings only in upper case.
        Case::Lower => case_exceptions(collation, Case::Upper).and_then(|_| find_exceptions(collation, case)),
    };
    CASE_EXCEPTIONS.with_borrow_mut(|cache| cache.insert(key, answer.clone()));
    answer
}

fn find_exceptions(collation: pg_sys::Oid, case: Case) -> Changes {
    let letters: String = ('\u{1}'..=case_mapping::LAST).collect();
    let changed = convert(collation, case, &letters)?;
    let is_single = changed.chars().count() == letters.chars().count();
    is_single.then(|| case_mapping::find_exceptions(case, &letters, &changed, EXCEPTIONS_MAX))?
}

/// Returns the common letters for which a collation differs from Unicode's full mapping, or `None` if it does not follow
/// that mapping in general.
pub fn full_case_exceptions(collation: pg_sys::Oid, case: Case) -> Option<String> {
    let key = (collation.to_u32(), case == Case::Upper);
    if let Some(known) = FULL_CASE_EXCEPTIONS.with_borrow(|cache| cache.get(&key).cloned()) {
        return known;
    }
    let find = || {
        let in_context = "ΟΔΟΣ ΣΑΣ. Α.Σ Σ'Α İi Iı Straße";
        (convert(collation, case, in_context)? == case.full(in_context)).then_some(())?;
        let letters: Vec<String> =
            case_mapping::common_letters().filter(|letter| *letter != ' ').map(String::from).collect();
        let changed = convert(collation, case, &letters.join(" "))?;
        let differing =
            letters.iter().zip(changed.split(' ')).filter(|(letter, changed)| case.full(letter) != *changed);
        let unknown: String = differing.map(|(letter, _)| letter.as_str()).collect();
        (unknown.chars().count() <= EXCEPTIONS_MAX && !unknown.chars().any(|letter| letter.is_ascii()))
            .then_some(unknown)
    };
    let answer = find();
    FULL_CASE_EXCEPTIONS.with_borrow_mut(|cache| cache.insert(key, answer.clone()));
    answer
}

/// Whether a collation converts the case of ASCII letters as English does, which a Turkish one does not.
pub fn folds_ascii(collation: pg_sys::Oid) -> bool {
    [Case::Upper, Case::Lower].into_iter().all(|case| convert(collation, case, "iI") == Some(case.full("iI")))
}

/// Calls `upper` or `lower`. Without a collation, PostgreSQL must report the conflict.
fn convert(collation: pg_sys::Oid, case: Case, text: &str) -> Option<String> {
    let function = match case {
        _ if collation == pg_sys::InvalidOid => return None,
        Case::Upper => pg_sys::F_UPPER_TEXT,
        Case::Lower => pg_sys::F_LOWER_TEXT,
    };
    // SAFETY: the function takes a text and returns one.
    unsafe {
        let text = text.into_datum()?;
        let changed = pg_sys::OidFunctionCall1Coll(pg_sys::Oid::from(function), collation, text);
        let copy = io::with_text(changed, str::to_owned);
        pg_sys::pfree(changed.cast_mut_ptr());
        pg_sys::pfree(text.cast_mut_ptr());
        Some(copy)
    }
}

/// Provider `b` (builtin) orders by code point in all its locales.
fn locale_is_bytewise(provider: u8, locale: &str) -> bool {
    provider == b'b' || (provider == b'c' && matches!(locale, "C" | "POSIX" | "C.UTF-8" | "C.utf8"))
}

/// Returns the provider and the `LC_COLLATE` locale of a collation.
fn locale(collation: pg_sys::Oid) -> Option<(u8, String)> {
    property(collation, [pg_sys::Anum_pg_database_datcollate, pg_sys::Anum_pg_collation_collcollate])
}

/// Returns the provider of a collation, and a text attribute of `pg_database` for the default one or else of `pg_collation`.
fn property(collation: pg_sys::Oid, [of_database, of_collation]: [u32; 2]) -> Option<(u8, String)> {
    use pg_sys::SysCacheIdentifier::{COLLOID, DATABASEOID};
    let (cache, key, provider, attribute) = match collation == pg_sys::DEFAULT_COLLATION_OID {
        true => (DATABASEOID, process::database(), pg_sys::Anum_pg_database_datlocprovider, of_database),
        false => (COLLOID, collation, pg_sys::Anum_pg_collation_collprovider, of_collation),
    };
    // SAFETY: the key of both caches is an OID, and this module asks only for their text columns.
    unsafe {
        tuples::cached(cache, [key.into()], |row| {
            let text = row.get(attribute as i16).map(|text| io::with_text(text, str::to_owned));
            (row.number(provider as i16).unwrap_or(0) as u8, text.unwrap_or_default())
        })
    }
}
