//! Knows which sessions belong to the archiver and the compactor. Anyone can choose an application name, so each of their
//! sessions declares itself, which counts only for an administrator.

use std::cell::Cell;

use crate::pg::{
    deadline::{Share, watch},
    locks, privilege, xact,
};

/// The programs, each also as automatic maintenance runs it, and the erasure, which any owner can start. Their sessions share
/// a lock, whose class follows this one in the same order.
const PROGRAMS: [(&str, Share); 5] = [
    ("coldfront-archiver", Share::Unlimited),
    ("coldfront-archiver auto", Share::Maintenance),
    ("coldfront-compactor", Share::Brief),
    ("coldfront-compactor auto", Share::Brief),
    ("coldfront-compactor erase", Share::Unlimited),
];
const FIRST_LOCK_CLASS: u32 = 0x6366_7030;

thread_local! {
    static DECLARED: Cell<Option<&'static str>> = const { Cell::new(None) };
    /// The next transaction ID at the time of the declaration.
    static FIRST_ID: Cell<Option<u64>> = const { Cell::new(None) };
}

pub fn lock_class(name: &str) -> Option<u32> {
    PROGRAMS.iter().position(|(known, _)| *known == name).map(|at| FIRST_LOCK_CLASS + at as u32)
}

/// Declares this session as one of a program, until it ends. The script of a pass names none.
pub fn declare(name: Option<&str>) {
    if !privilege::is_administrator() {
        return;
    }
    let program = PROGRAMS.into_iter().find(|(known, _)| Some(*known) == name);
    watch::share(program.map(|(_, share)| share).or(watch::current_share()).unwrap_or(Share::Unlimited));
    if let Some(class) = name.and_then(lock_class) {
        locks::share_in_database(class);
        DECLARED.set(program.map(|(name, _)| name));
        FIRST_ID.set(FIRST_ID.get().or_else(|| Some(xact::next_id())));
    }
}

/// Returns the program of this session, whatever its command is.
pub fn declared() -> Option<&'static str> {
    DECLARED.get().and_then(|name| name.split(' ').next())
}

/// Whether this is the session of a program, and a transaction has got its ID since the program connected.
pub fn has_begun_since_declaration(transaction: u32) -> bool {
    FIRST_ID.get().is_some_and(|first| u64::from(transaction.wrapping_sub(first as u32)) < xact::next_id() - first)
}

pub fn is_archiver() -> bool {
    declared() == Some(PROGRAMS[0].0)
}
