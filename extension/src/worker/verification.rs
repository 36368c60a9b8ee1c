//! Lets the engine verify some local files of one database, on a primary or a standby, and updates what is known about
//! damaged files. See `sql/lake/damaged_files.sql`.

use serde_json::json;

use super::{attempt::Steps, metrics};
use crate::{
    catalog::{embedded, installation},
    gucs::maintenance::naptime,
};

pub fn run(steps: Steps) {
    // An engine that is down has an alert of its own.
    if steps.run(is_due) != Some(Ok(true)) {
        return;
    }
    let verify = format!("SELECT to_jsonb(coldfront._verify_some({}) IS NULL)", naptime().as_secs());
    // The second statement gets a new snapshot, in which a file that has expired meanwhile is no longer needed.
    for statement in [verify.as_str(), "SELECT to_jsonb(coldfront._update_findings() IS NULL)"] {
        match steps.run(|| metrics::ask(statement)) {
            Some(Ok(_)) => {}
            Some(Err(cause)) => pgrx::warning!("coldfront: could not verify files: {cause}"),
            None => return,
        }
    }
}

fn is_due() -> pgrx::spi::Result<bool> {
    Ok(installation::is_current()
        && metrics::call_engine(&json!({
            "verification_period_s": naptime().as_secs(),
            "table_count": metrics::ask("SELECT to_jsonb(count(*)) FROM coldfront.tiered_views")?,
            "has_directory": embedded::is_used() && embedded::warehouse().starts_with('/'),
            "object_bytes_per_day": metrics::ask("SELECT to_jsonb(coldfront._object_bytes_per_day())")?,
        })))
}
