//! Decides when a database collects its status for the metrics, and exports the result.
//!
//! A collection asks the lake about every table, so a slow one is repeated less often. With the default interval of five
//! minutes, one that took a minute is repeated after twenty.
//!
//! A failed collection leaves the last values in place, and they may well say that all is healthy. Only a successful
//! one advances the gauge [`STATUS_DUE`], which is how an alert notices that they are out of date.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use coldfront_telemetry::reported::{Sample, Series};

use crate::metrics::{self, STATUS_DUE};

const GROUPS: [&str; 2] = ["status", "published"];
/// A collection that takes longer than this stretches the interval in proportion.
const USUAL_DURATION: Duration = Duration::from_secs(15);
/// Workers ask in rounds. Without this tolerance, one that came a moment early would cost a whole round.
const EARLIEST_SHARE: f64 = 0.9;

/// The latest collection of a database.
struct Collection {
    began: Instant,
    /// The value of `coldfront.status_interval`.
    interval: Duration,
    /// How long the last collection that came to an end took.
    duration: Duration,
}

impl Collection {
    fn stretched_interval(&self) -> Duration {
        self.interval.mul_f64(self.duration.div_duration_f64(USUAL_DURATION).max(1.0))
    }
}

fn collections() -> MutexGuard<'static, BTreeMap<String, Collection>> {
    static BY_DATABASE: Mutex<BTreeMap<String, Collection>> = Mutex::new(BTreeMap::new());
    BY_DATABASE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns whether the database should collect its status now.
pub fn begin_if_due(series: &mut Series, database: &str, interval: Duration) -> bool {
    if !metrics::are_served() {
        return false;
    }
    let mut collections = collections();
    let Some(latest) = collections.get_mut(database) else {
        let first = Collection { began: Instant::now(), interval, duration: Duration::ZERO };
        collections.insert(database.to_owned(), first);
        series.set(database, &[due_after(Duration::ZERO)]);
        return true;
    };
    latest.interval = interval;
    let is_due = latest.began.elapsed() >= latest.stretched_interval().mul_f64(EARLIEST_SHARE);
    if is_due {
        latest.began = Instant::now();
    }
    is_due
}

/// Records the end of a collection, which has no gauges if it failed.
pub fn finish(series: &mut Series, database: &str, gauges: Option<Vec<Sample>>) {
    let mut collections = collections();
    let Some(latest) = collections.get_mut(database) else { return };
    latest.duration = latest.began.elapsed();
    if let Some(mut gauges) = gauges {
        gauges.push(due_after(latest.stretched_interval()));
        GROUPS.iter().for_each(|group| series.replace(database, group, &gauges));
    }
}

/// Forgets the status of all other databases.
pub fn retain(series: &mut Series, databases: &[String]) {
    collections().retain(|database, _| {
        let is_kept = databases.contains(database);
        if !is_kept {
            GROUPS.iter().for_each(|group| series.replace(database, group, &[]));
        }
        is_kept
    });
}

fn due_after(delay: Duration) -> Sample {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    Sample::new(STATUS_DUE, &[], Some((now + delay).as_secs_f64()))
}
