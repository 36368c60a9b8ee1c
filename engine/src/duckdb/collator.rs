//! Orders strings with the library that PostgreSQL uses for a deterministic collation.
//!
//! DuckDB has an older ICU of its own, whose order differs. A collation is therefore named `provider:version:locale`, as in
//! `icu78:153.136:en-US` or `libc:2.36:en_US.UTF-8`, and is refused unless this process finds that version.

use std::cell::Cell;
use std::cmp::Ordering;
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::sync::{Mutex, PoisonError};

/// Collators are never freed, so their number is limited.
const COLLATORS_MAX: usize = 1024;

static OPEN: Mutex<Vec<&'static Collator>> = Mutex::new(Vec::new());

thread_local! {
    static LAST_USED: Cell<Option<&'static Collator>> = const { Cell::new(None) };
    static TERMINATED: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

unsafe extern "C" {
    fn strcoll_l(left: *const c_char, right: *const c_char, locale: libc::locale_t) -> c_int;
}

type IcuCompare = unsafe extern "C" fn(*const c_void, *const u8, i32, *const u8, i32, *mut c_int) -> c_int;
type IcuSortKey = unsafe extern "C" fn(*const c_void, *const u16, i32, *mut u8, i32) -> i32;

enum Provider {
    Icu { collator: *const c_void, compare: IcuCompare, sort_key: IcuSortKey },
    Libc(libc::locale_t),
}

pub struct Collator {
    name: Vec<u8>,
    provider: Provider,
}

// SAFETY: both libraries let threads share an object that is neither changed nor freed.
unsafe impl Sync for Collator {}

impl Collator {
    /// Returns `None` if this process lacks the collation in that version.
    pub fn named(name: &[u8]) -> Option<&'static Self> {
        if let Some(last) = LAST_USED.get().filter(|last| last.name == name) {
            return Some(last);
        }
        let mut open = OPEN.lock().unwrap_or_else(PoisonError::into_inner);
        if open.len() < COLLATORS_MAX && !open.iter().any(|known| known.name == name) {
            let provider = Provider::open(std::str::from_utf8(name).ok()?)?;
            open.push(Box::leak(Box::new(Self { name: name.to_vec(), provider })));
        }
        LAST_USED.set(open.iter().copied().find(|known| known.name == name));
        LAST_USED.get()
    }

    /// Compares two strings in UTF-8. As in PostgreSQL, their bytes break a tie.
    pub fn compare(&self, left: &[u8], right: &[u8]) -> Ordering {
        if left == right {
            return Ordering::Equal;
        }
        let order = match self.provider {
            // SAFETY: the collator is open, and no length exceeds its string.
            Provider::Icu { collator, compare, .. } => unsafe {
                compare(collator, left.as_ptr(), length(left), right.as_ptr(), length(right), &mut 0)
            },
            Provider::Libc(locale) => {
                let mut both = TERMINATED.take();
                [left, b"\0", right, b"\0"].into_iter().for_each(|part| both.extend_from_slice(part));
                // SAFETY: the locale is open, and both strings end with a NUL inside the buffer.
                let order = unsafe { strcoll_l(both.as_ptr().cast(), both[left.len() + 1..].as_ptr().cast(), locale) };
                both.clear();
                both.shrink_to(1 << 16);
                TERMINATED.set(both);
                order
            }
        };
        order.cmp(&0).then_with(|| left.cmp(right))
    }

    /// Returns bytes that are ordered as [`Self::compare`] orders the strings. They begin with 1, so that other keys can
    /// precede and follow all of them. libc has none, because `strxfrm` disagrees with `strcoll` in some releases.
    pub fn sort_key(&self, text: &str) -> Option<Vec<u8>> {
        let Provider::Icu { collator, sort_key, .. } = self.provider else { return None };
        let mut units = Vec::with_capacity(text.len());
        units.extend(text.encode_utf16());
        let mut key = vec![1; 3 * text.len() + 16];
        loop {
            let room = length(&key[1..]);
            // SAFETY: the collator is open, and no length exceeds its buffer.
            let needed = unsafe { sort_key(collator, units.as_ptr(), length(&units), key[1..].as_mut_ptr(), room) };
            key.resize(1 + usize::try_from(needed).ok().filter(|needed| *needed > 0)?, 0);
            if needed <= room {
                // ICU's key ends with its only zero byte.
                key.extend_from_slice(text.as_bytes());
                return Some(key);
            }
        }
    }
}

fn length<T>(items: &[T]) -> i32 {
    items.len().try_into().unwrap_or(i32::MAX)
}

impl Provider {
    fn open(name: &str) -> Option<Self> {
        let [provider, version, locale] = name.splitn(3, ':').collect::<Vec<_>>()[..] else { return None };
        // libc would read a locale from any path.
        let locale = CString::new(locale).ok().filter(|_| !locale.contains('/'))?;
        match provider {
            "libc" => Self::libc(version, &locale),
            _ => Self::icu(provider.strip_prefix("icu")?.parse().ok()?, version, &locale),
        }
    }

    fn libc(version: &str, locale: &CStr) -> Option<Self> {
        // SAFETY: the version is a static C string, and `newlocale` copies the name.
        unsafe {
            // An empty name would select the locale of this process's environment.
            (CStr::from_ptr(libc::gnu_get_libc_version()).to_str() == Ok(version) && !locale.is_empty())
                .then_some(())?;
            let opened = libc::newlocale(libc::LC_COLLATE_MASK, locale.as_ptr(), std::ptr::null_mut());
            (!opened.is_null()).then_some(Self::Libc(opened))
        }
    }

    fn icu(release: u8, version: &str, locale: &CStr) -> Option<Self> {
        let file = CString::new(format!("libicui18n.so.{release}")).ok()?;
        // SAFETY: the library stays loaded, each function has its signature in `ucol.h`, and a version has four bytes.
        unsafe {
            let library = libc::dlopen(file.as_ptr(), libc::RTLD_NOW | libc::RTLD_LOCAL);
            (!library.is_null()).then_some(())?;
            let open: unsafe extern "C" fn(*const c_char, *mut c_int) -> *const c_void =
                function(library, "open", release)?;
            let get_version: unsafe extern "C" fn(*const c_void, *mut u8) = function(library, "getVersion", release)?;
            let close: unsafe extern "C" fn(*const c_void) = function(library, "close", release)?;
            let (compare, sort_key) =
                (function(library, "strcollUTF8", release)?, function(library, "getSortKey", release)?);
            let collator = Some(open(locale.as_ptr(), &mut 0)).filter(|collator| !collator.is_null())?;
            let mut own = [0; 4];
            get_version(collator, own.as_mut_ptr());
            // The text of a version omits trailing zeros.
            if !version.split('.').chain(["0"; 4]).zip(own).all(|(wanted, own)| wanted.parse() == Ok(own)) {
                close(collator);
                return None;
            }
            Some(Self::Icu { collator, compare, sort_key })
        }
    }
}

/// # Safety
/// `library` is loaded, and `F` is the type of a pointer to its function `ucol_<name>`.
unsafe fn function<F>(library: *mut c_void, name: &str, release: u8) -> Option<F> {
    let symbol = CString::new(format!("ucol_{name}_{release}")).ok()?;
    // SAFETY: the handle is valid, and the address is that of a function of this type.
    unsafe {
        let address = libc::dlsym(library, symbol.as_ptr());
        (!address.is_null()).then(|| std::mem::transmute_copy(&address))
    }
}
