//! `TableContext` and `Settle` carry table metadata and commit outcomes that only the backend knows. They have no response.

use coldfront_core::frame::{Frame, Settle, TableContext};

use super::instance;
use crate::server::worker::Worker;

/// Records the metadata locations and UUIDs of the tables that the next request uses.
pub fn table_context(worker: &mut Worker, frame: &Frame) {
    match frame.json::<TableContext>() {
        Ok(TableContext { places, bound, refresh_heads, written }) => {
            worker.places = places;
            // If no instance can be opened, the next request reports the error.
            if let Ok(instance) = instance(worker)
                && let Some(lake) = instance.catalog()
            {
                lake.bind(bound);
                if let Some((table, is_indexed)) = written {
                    lake.set_indexed(table, is_indexed);
                }
                if refresh_heads {
                    lake.forget_heads();
                }
            }
        }
        // The next request will fail to find its tables.
        Err(error) => tracing::warn!(session = worker.session.number, %error, "could not decode the table context"),
    }
}

/// Applies the outcome of PostgreSQL's transaction to the prepared commit.
pub fn settle(worker: &mut Worker, frame: &Frame) {
    match (worker.prepared.take(), frame.json::<Settle>()) {
        (Some(prepared), Ok(Settle { committed })) => prepared.settle(committed),
        (None, _) => {}
        (_, Err(error)) => {
            tracing::warn!(session = worker.session.number, %error, "could not decode the outcome of a commit")
        }
    }
}
