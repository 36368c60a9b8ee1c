//! Starts the workers of [`super::publishing`] at the times that their databases have asked for.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use pgrx::{bgworkers::BackgroundWorker, pg_sys::Oid};

use super::{
    databases,
    jobs::PUBLISHING,
    publishing::{RETRY, take_messages},
    rounds::Started,
    unused,
};
use crate::gucs::maintenance::naptime;

/// One database with a long export does not delay the others, and the other jobs keep their worker slots.
const WORKERS_MAX: usize = 2;

pub(super) struct Schedule {
    due: HashMap<Oid, Instant>,
    /// Each worker, and whether its database has sent a message since its start.
    running: HashMap<Oid, (Started, bool)>,
}

impl Schedule {
    /// Only a worker can find out whether a database publishes tables.
    pub fn new(databases: Vec<Oid>) -> Self {
        let due = databases.into_iter().map(|database| (database, Instant::now() + RETRY)).collect();
        Self { due, running: HashMap::new() }
    }

    fn plan(&mut self, database: Oid, delay: Duration) {
        let time = Instant::now() + delay;
        self.due.entry(database).and_modify(|due| *due = time.min(*due)).or_insert(time);
    }

    /// Starts the workers that are due. Returns how long the caller may sleep.
    pub fn advance(&mut self) -> Duration {
        // A worker sends its message before it ends.
        let ended: Vec<_> = self.running.iter().filter(|(_, it)| !it.0.is_running()).map(|(oid, _)| *oid).collect();
        for (database, delay) in take_messages() {
            delay.into_iter().for_each(|delay| self.plan(database, delay));
            self.running.entry(database).and_modify(|(_, has_sent)| *has_sent = true);
        }
        for database in ended {
            if self.running.remove(&database).is_some_and(|(_, has_sent)| !has_sent) {
                self.plan(database, naptime());
            }
        }
        while self.running.len() < WORKERS_MAX {
            let waiting = self.due.iter().filter(|(database, _)| !self.running.contains_key(database));
            let Some((&database, &time)) = waiting.min_by_key(|(_, time)| **time) else { break };
            if let Some(rest) = time.checked_duration_since(Instant::now()) {
                return rest;
            }
            if unused::without_unused(BackgroundWorker::transaction(databases)).contains(&database) {
                let Some(process) = PUBLISHING.start(database) else { return RETRY };
                self.running.insert(database, (Started::now(process), false));
            }
            self.due.remove(&database);
        }
        // The end of a worker sets the latch.
        naptime()
    }
}
