//! Knows which sessions belong to the archiver and the compactor. Anyone can choose an application name, so each of their
//! sessions declares itself, which counts only for an administrator.

use std::cell::Cell;

use crate::pg::{locks, privilege};

/// The programs, each also as automatic maintenance runs it. Their sessions share a lock, whose class follows this one in
/// the same order.
const NAMES: [&str; 4] =
    ["coldfront-archiver", "coldfront-archiver auto", "coldfront-compactor", "coldfront-compactor auto"];
const FIRST_LOCK_CLASS: u32 = 0x6366_7030;

thread_local! {
    static DECLARED: Cell<Option<&'static str>> = const { Cell::new(None) };
}

pub fn lock_class(name: &str) -> Option<u32> {
    NAMES.iter().position(|known| *known == name).map(|at| FIRST_LOCK_CLASS + at as u32)
}

/// Declares this session as one of a program, until it ends.
pub fn declare(name: &str) {
    if let Some(class) = lock_class(name).filter(|_| privilege::is_administrator()) {
        locks::share_in_database(class);
        DECLARED.set(NAMES.into_iter().find(|known| *known == name));
    }
}

/// Returns the program of this session, whether or not it runs automatically.
pub fn declared() -> Option<&'static str> {
    DECLARED.get().map(|name| name.trim_end_matches(" auto"))
}

pub fn is_archiver() -> bool {
    declared() == Some(NAMES[0])
}
