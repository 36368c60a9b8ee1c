//! Decides which objects of a bucket no server and no retained backup can need. This module does no I/O.
//!
//! A server's list is *current* until its next list or its dismissal. Suppose that a server, and so a backup of it, needs an
//! object at some time. If the server had recorded the object when it wrote the list that is current then, that list has
//! it. Otherwise the upload began at most [`UPLOAD_TIME_MAX_MS`] before that list, and at most [`LIST_AGE_MAX_MS`] after
//! it. It is therefore enough to keep, for each list that is current at a retained time, its objects and all those that
//! were uploaded around its time.
//!
//! Each server states which of its times are retained, as its *horizon*. A list stays if any [`Rule`] keeps it, so no
//! server can give up what another has retained. A *predecessor* is known only by time, as any other server whose list is
//! older than a server's own. That covers the lists of release 0.6.0 too, and can only keep too much.

use std::collections::BTreeSet;

use coldfront_core::offload::Expiry;

use super::layout::{self, Entry, Kind};
use super::lists::List;

pub const DAY_MS: i64 = 86_400_000;
/// A server uploads only if its last list is at most this old.
pub const LIST_AGE_MAX_MS: i64 = 2 * DAY_MS;
/// A server does not use an object whose upload began longer ago than this.
pub const UPLOAD_TIME_MAX_MS: i64 = DAY_MS;
/// Each limit is extended by this, for the time zone of a date and for clocks that differ.
const SLACK_MS: i64 = DAY_MS;

/// The reasons to keep something. The model test drops each of them in turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rule {
    /// A server's horizon applies to its own lists.
    OwnHorizon,
    /// It also applies to the lists of its predecessors, which it may share with copies.
    InheritedHorizon,
    /// A server that has stated no horizon keeps all its lists.
    NoHorizon,
    /// It also keeps all lists of its predecessors.
    InheritedWithoutHorizon,
    /// Any server may hold the backups of one that is gone, so all horizons apply to the lists of that one.
    Orphans,
    /// A server that has left the bucket still has backups.
    Departure,
    /// The horizon of a dismissed server counts until it has had the time to contradict.
    Grace,
    /// A day that any server keeps applies to all lists.
    KeptDays,
    /// The days of a server that is gone, and those of release 0.6.0, pass to all others.
    Bequest,
    UploadsBeforeList,
    UploadsAfterList,
}

impl Rule {
    fn holds(self) -> bool {
        cfg_select! {
            test => !model::is_dropped(self),
            _ => true,
        }
    }
}

/// What a bucket says about one name of a server.
#[derive(Debug, Clone)]
pub struct Server {
    /// These are sorted, and there is at least one.
    pub entries: Vec<Entry>,
    /// The content of its last [`Kind::Horizon`].
    pub horizon: Option<Expiry>,
    /// Whether its last list is empty. This matters only if its last entry is a [`Kind::Departure`].
    pub needs_nothing: bool,
}

impl Server {
    pub fn name(&self) -> &str {
        &self.entries[0].server
    }

    pub fn last_entry(&self) -> &Entry {
        &self.entries[self.entries.len() - 1]
    }

    pub fn last(&self, kind: Kind) -> Option<&Entry> {
        self.entries.iter().rfind(|entry| entry.kind == kind)
    }

    /// Whether an administrator has declared that it is gone. Release 0.6.0 recorded that like a departure, which follows
    /// an empty list.
    pub fn is_dismissed(&self) -> bool {
        match self.last_entry().kind {
            Kind::Dismissal => true,
            Kind::Departure => !(self.needs_nothing && Rule::Departure.holds()),
            Kind::List | Kind::Horizon => false,
        }
    }

    fn is_gone(&self, now_ms: i64) -> bool {
        self.is_dismissed() && (self.last_entry().time_ms < now_ms - LIST_AGE_MAX_MS - SLACK_MS || !Rule::Grace.holds())
    }

    /// Returns the time from which this server retains the state that a list describes. `is_orphan` says that the writer
    /// of the list is gone.
    fn retains_from(&self, list: &Entry, is_orphan: bool) -> Option<i64> {
        let is_own = list.server == self.name();
        let Some(horizon) = &self.horizon else {
            let is_inherited = !is_own && list.time_ms <= self.entries[0].time_ms + SLACK_MS;
            let applies = is_own && Rule::NoHorizon.holds() || is_inherited && Rule::InheritedWithoutHorizon.holds();
            return applies.then_some(i64::MIN);
        };
        let is_inherited = !is_own && horizon.inherited_ms.is_some_and(|until| list.time_ms <= until);
        let applies = is_own && Rule::OwnHorizon.holds()
            || is_inherited && Rule::InheritedHorizon.holds()
            || is_orphan && Rule::Orphans.holds();
        applies.then_some(horizon.oldest_backup_ms - SLACK_MS)
    }
}

/// All that a bucket says about its servers.
#[derive(Debug, Clone)]
pub struct Census {
    pub servers: Vec<Server>,
    /// The last run of release 0.6.0, which spoke for no server in particular.
    pub unnamed: Option<Expiry>,
    pub now_ms: i64,
}

impl Census {
    /// The servers whose horizons count. A silent one may only be stopped.
    pub fn live(&self) -> impl Iterator<Item = &Server> {
        self.servers.iter().filter(|server| !server.is_gone(self.now_ms))
    }

    pub fn horizon_of(&self, name: &str) -> Option<&Expiry> {
        self.servers.iter().find(|server| server.name() == name)?.horizon.as_ref()
    }

    /// The horizons that no server can renew.
    fn bequests(&self) -> impl Iterator<Item = &Expiry> {
        let gone = self.servers.iter().filter(|server| server.is_gone(self.now_ms));
        gone.filter_map(|server| server.horizon.as_ref()).chain(&self.unnamed).filter(|_| Rule::Bequest.holds())
    }

    /// Whether each live server has either taken over or released each day of such a horizon, which can then go.
    pub fn is_settled(&self, bequest: &Expiry) -> bool {
        let knows = |server: &Server, day| {
            server.horizon.as_ref().is_some_and(|it| it.kept_days_ms.contains(day) || it.released_days_ms.contains(day))
        };
        bequest.kept_days_ms.iter().all(|day| self.live().all(|server| knows(server, day)))
    }

    /// Returns the time for the next entry of a server, which must follow its others.
    pub fn next_time_ms(&self, name: &str) -> i64 {
        let server = self.servers.iter().find(|server| server.name() == name);
        server.map_or(self.now_ms, |server| self.now_ms.max(server.last_entry().time_ms + 1))
    }

    /// Adds a server's new horizon, and returns it with the days of its former one and of the bequests.
    pub fn state(&mut self, entry: Entry, mut horizon: Expiry) -> Expiry {
        let sources = self.bequests().chain(self.horizon_of(&entry.server)).chain([&horizon]);
        let days: BTreeSet<i64> = sources.flat_map(|source| source.kept_days_ms.clone()).collect();
        horizon.kept_days_ms = days.into_iter().filter(|day| !horizon.released_days_ms.contains(day)).collect();
        let stated = Some(horizon.clone());
        match self.servers.iter_mut().find(|server| server.name() == entry.server) {
            Some(server) => {
                server.entries.push(entry);
                server.horizon = stated;
            }
            None => self.servers.push(Server { entries: vec![entry], horizon: stated, needs_nothing: false }),
        }
        horizon
    }

    /// Returns the beginning of each day that some server keeps.
    pub fn kept_days_ms(&self) -> BTreeSet<i64> {
        let stated = self.live().filter_map(|server| server.horizon.as_ref());
        let open = self.bequests().filter(|bequest| !self.is_settled(bequest));
        stated.chain(open).flat_map(|horizon| horizon.kept_days_ms.clone()).collect()
    }

    /// Splits the entries into those that must stay and those that can go. Those of each server keep their order.
    ///
    /// The end of a server stays as long as anything before it. The list after a needed one is in neither part, unless it is
    /// needed itself. Without it, the earlier one would seem current for longer, and a copy's horizon might never pass it.
    pub fn split_entries(&self) -> (Vec<&Entry>, Vec<&Entry>) {
        let (live, days): (Vec<_>, _) = (self.live().collect(), self.kept_days_ms());
        let (mut needed, mut obsolete) = (Vec::new(), Vec::new());
        for server in &self.servers {
            let (is_gone, mut has_needed_entry) = (server.is_gone(self.now_ms), false);
            let mut follows_needed_list = false;
            for (at, entry) in server.entries.iter().enumerate() {
                let is_needed = match entry.kind {
                    Kind::List => {
                        let ends = |next: &&Entry| next.kind != Kind::Horizon && next.time_ms > entry.time_ms;
                        let until = server.entries[at..].iter().find(ends).map_or(i64::MAX, |next| next.time_ms);
                        let covers = |day: &i64| entry.time_ms <= day + DAY_MS + SLACK_MS && until >= day - SLACK_MS;
                        live.iter().filter_map(|it| it.retains_from(entry, is_gone)).any(|from| until >= from)
                            || days.iter().any(covers) && Rule::KeptDays.holds()
                    }
                    Kind::Horizon => {
                        server.last(Kind::Horizon) == Some(entry)
                            && !(is_gone && server.horizon.as_ref().is_some_and(|it| self.is_settled(it)))
                    }
                    Kind::Departure | Kind::Dismissal => has_needed_entry,
                };
                has_needed_entry |= is_needed;
                let is_end = entry.kind == Kind::List && std::mem::replace(&mut follows_needed_list, is_needed);
                if is_needed {
                    needed.push(entry);
                } else if !is_end {
                    obsolete.push(entry);
                }
            }
        }
        (needed, obsolete)
    }
}

/// The objects that stay.
pub struct Kept {
    /// The union of the lists that stay.
    pub listed: List,
    list_times_ms: Vec<i64>,
    oldest_backup_ms: i64,
}

impl Kept {
    /// The caller adds the content of each list among the `needed` entries to [`Self::listed`]. As a precaution, all that
    /// is newer than its own horizon stays too.
    pub fn new(needed: &[&Entry], expiry: &Expiry) -> Self {
        let lists = needed.iter().filter(|entry| entry.kind == Kind::List);
        let mut list_times_ms: Vec<i64> = lists.map(|entry| entry.time_ms).collect();
        list_times_ms.sort_unstable();
        Self { listed: List::default(), list_times_ms, oldest_backup_ms: expiry.oldest_backup_ms }
    }

    pub fn has(&self, key: &str) -> bool {
        let Some(uploaded_ms) = layout::time_of_object(key) else { return true };
        let reach = |rule: Rule, limit_ms: i64| if rule.holds() { limit_ms + SLACK_MS } else { 0 };
        let from_ms = uploaded_ms - reach(Rule::UploadsAfterList, LIST_AGE_MAX_MS);
        let to_ms = uploaded_ms + reach(Rule::UploadsBeforeList, UPLOAD_TIME_MAX_MS);
        let first = self.list_times_ms.partition_point(|list| *list < from_ms);
        let is_near_list = self.list_times_ms.get(first).is_some_and(|list| *list <= to_ms);
        is_near_list || uploaded_ms >= self.oldest_backup_ms - SLACK_MS || self.listed.has(key)
    }
}

#[cfg(test)]
mod model;
