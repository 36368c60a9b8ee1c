//! `Places` and `Settle`: what the client alone knows of tables and commits. Never answered.

use coldfront_core::frame::{Frame, Places, Settle};

use super::instance;
use crate::server::worker::Worker;

/// Where tables are and which they are, for the request that follows.
pub fn places(worker: &mut Worker, frame: &Frame) {
    match frame.json::<Places>() {
        Ok(Places { places, bound, refresh_heads }) => {
            worker.places = places;
            // Without an instance the request fails.
            if let Ok(instance) = instance(worker)
                && let Some(lake) = instance.registration()
            {
                lake.bind(bound);
                if refresh_heads {
                    lake.forget_heads();
                }
            }
        }
        // The request will miss its tables.
        Err(error) => tracing::warn!(session = worker.session.number, %error, "unreadable places of tables"),
    }
}

/// What became of the last commit.
pub fn settle(worker: &mut Worker, frame: &Frame) {
    match (worker.prepared.take(), frame.json::<Settle>()) {
        (Some(prepared), Ok(Settle { committed })) => prepared.settle(committed),
        (None, _) => {}
        (_, Err(error)) => tracing::warn!(session = worker.session.number, %error, "unreadable outcome of a commit"),
    }
}
