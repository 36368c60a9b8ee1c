//! Decides which objects of a bucket no server and no retained backup can need. This module does no I/O.
//!
//! A server's list is *current* until its next list or its dismissal. Suppose that a server, and so a backup of it, needs an
//! object at some time. If the server had recorded the object when it wrote the list that is current then, that list has
//! it. Otherwise the upload began at most [`UPLOAD_TIME_MAX_MS`] before that list, and at most [`LIST_AGE_MAX_MS`] after
//! it. It is therefore enough to keep, for each list that is current at a retained time, its objects and all those that
//! were uploaded around its time.

use coldfront_core::offload::Expiry;

use super::layout::{self, Entry};
use super::lists::List;

pub const DAY_MS: i64 = 86_400_000;
/// A server uploads only if its last list is at most this old.
pub const LIST_AGE_MAX_MS: i64 = 2 * DAY_MS;
/// A server does not use an object whose upload began longer ago than this.
pub const UPLOAD_TIME_MAX_MS: i64 = DAY_MS;
/// Each limit is extended by this, for the time zone of a date and for clocks that differ.
const SLACK_MS: i64 = DAY_MS;

/// Splits the entries, which are sorted, into those that must stay and those that can go.
///
/// A dismissal stays as long as any list before it. Removing a list only makes an earlier one seem current for longer.
pub fn split_entries<'a>(entries: &'a [Entry], expiry: &Expiry) -> (Vec<&'a Entry>, Vec<&'a Entry>) {
    let days = expiry.kept_days_ms.iter().map(|day| (day - SLACK_MS, day + DAY_MS + SLACK_MS));
    let retained: Vec<(i64, i64)> = days.chain([(expiry.oldest_backup_ms - SLACK_MS, i64::MAX)]).collect();
    let (mut needed, mut obsolete) = (Vec::new(), Vec::new());
    for of_server in entries.chunk_by(|one, next| one.server == next.server) {
        let mut has_needed_list = false;
        for (at, entry) in of_server.iter().enumerate() {
            let next = of_server[at..].iter().find(|next| next.time_ms > entry.time_ms);
            let until = next.map_or(i64::MAX, |next| next.time_ms);
            let is_needed = match entry.is_dismissal {
                true => has_needed_list,
                false => retained.iter().any(|(from, to)| entry.time_ms <= *to && until >= *from),
            };
            has_needed_list |= is_needed;
            if is_needed { needed.push(entry) } else { obsolete.push(entry) }
        }
    }
    (needed, obsolete)
}

/// The objects that stay.
pub struct Kept {
    /// The union of the lists that stay.
    pub listed: List,
    list_times_ms: Vec<i64>,
    oldest_backup_ms: i64,
}

impl Kept {
    /// The caller adds the content of each list among the `needed` entries to [`Self::listed`].
    pub fn new(needed: &[&Entry], expiry: &Expiry) -> Self {
        let lists = needed.iter().filter(|entry| !entry.is_dismissal);
        let mut list_times_ms: Vec<i64> = lists.map(|entry| entry.time_ms).collect();
        list_times_ms.sort_unstable();
        Self { listed: List::default(), list_times_ms, oldest_backup_ms: expiry.oldest_backup_ms }
    }

    pub fn has(&self, key: &str) -> bool {
        let Some(uploaded_ms) = layout::time_of_object(key) else { return true };
        let first = self.list_times_ms.partition_point(|list| *list < uploaded_ms - LIST_AGE_MAX_MS - SLACK_MS);
        let is_near_list =
            self.list_times_ms.get(first).is_some_and(|list| *list <= uploaded_ms + UPLOAD_TIME_MAX_MS + SLACK_MS);
        is_near_list || uploaded_ms >= self.oldest_backup_ms - SLACK_MS || self.listed.has(key)
    }
}

#[cfg(test)]
mod model;
