//! Tells the statistics hooks which rows of a real table the current estimate is about.

use std::cell::Cell;

use crate::pg::config;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Rows {
    Hot,
    Cold,
    All,
}

#[derive(Clone, Copy)]
pub struct Scope {
    pub rows: Rows,
    /// The estimates of both tiers are going to be added up.
    pub is_summand: bool,
}

thread_local! {
    static CURRENT: Cell<Option<Scope>> = const { Cell::new(None) };
}

impl Scope {
    pub fn only(rows: Rows) -> Self {
        Self { rows, is_summand: false }
    }

    pub fn summand(rows: Rows) -> Self {
        Self { rows, is_summand: true }
    }

    /// Returns `None` during PostgreSQL's own estimates.
    pub fn current() -> Option<Self> {
        CURRENT.get()
    }

    pub fn apply<T>(self, estimate: impl FnOnce() -> T) -> T {
        config::with_local(&CURRENT, Some(self), estimate)
    }
}
