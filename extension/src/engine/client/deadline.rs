//! Limits the time for requests whose failure the statement survives. The engine is asked to cancel them, but unlike after
//! `statement_timeout`, PostgreSQL raises no error. The limit also works during COMMIT.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

thread_local! {
    static END: Cell<Option<Instant>> = const { Cell::new(None) };
}

struct Restore(Option<Instant>);

impl Drop for Restore {
    fn drop(&mut self) {
        END.set(self.0);
    }
}

pub fn within<T>(limit: Option<Duration>, f: impl FnOnce() -> T) -> T {
    let _restore = Restore(END.replace(limit.map(|limit| Instant::now() + limit)));
    f()
}

pub fn has_passed() -> bool {
    END.get().is_some_and(|end| Instant::now() >= end)
}
