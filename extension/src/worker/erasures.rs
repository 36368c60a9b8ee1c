//! Tells the engine of a standby about the erasures that recovery has replayed. The supervisor does this, because it runs
//! during recovery too. It has no database, so nothing here may need a transaction or raise an error.

use std::{
    fs,
    time::{Duration, Instant},
};

use coldfront_core::frame::{self, Kind};
use pgrx::pg_sys;

use crate::{
    catalog::embedded::replay::ERASURES,
    engine::client::{Connection, Interrupts, deadline},
    error::{Error, Result},
    gucs,
};

/// The supervisor restarts no program while it waits for the engine.
const REQUEST_LIMIT: Duration = Duration::from_secs(20);
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Erasures {
    tried_at: Option<Instant>,
    has_warned: bool,
}

impl Erasures {
    /// Passes on one erasure. Its file stays until the engine has confirmed it.
    pub fn pass_on(&mut self) {
        if self.tried_at.is_some_and(|at| at.elapsed() < RETRY_DELAY) {
            return;
        }
        let Some(note) = fs::read_dir(ERASURES).into_iter().flatten().flatten().next().map(|entry| entry.path()) else {
            return;
        };
        let uuid = note.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let outcome = match deadline::within(Some(REQUEST_LIMIT), || send(&uuid)) {
            // It is starting, or the supervisor reports why it is not.
            Err(Error::EngineUnavailable { .. }) => Err(None),
            Err(error) => Err(Some(error.to_string())),
            Ok(()) => {
                fs::remove_file(&note).map_err(|error| Some(format!("could not remove {}: {error}", note.display())))
            }
        };
        match &outcome {
            Ok(()) => {
                pgrx::log!("coldfront: the engine has discarded its cache and indexes of erased Iceberg table {uuid}");
                self.has_warned = false;
            }
            Err(Some(cause)) if !std::mem::replace(&mut self.has_warned, true) => {
                pgrx::warning!(
                    "coldfront: the erasure of Iceberg table {uuid} is incomplete and will be retried: {cause}"
                );
            }
            Err(_) => {}
        }
        self.tried_at = outcome.is_err().then(Instant::now);
        // The wait for the engine may have consumed a signal's wakeup, and more erasures may be due.
        // SAFETY: MyLatch is valid for the life of the process.
        unsafe { pg_sys::SetLatch(pg_sys::MyLatch) };
    }
}

fn send(uuid: &str) -> Result<()> {
    let hello = frame::Hello {
        version: frame::PROTOCOL_VERSION,
        database: String::new(),
        pid: std::process::id().cast_signed(),
        role: 0,
        lake: frame::Lake::default(),
        limits: frame::SessionLimits::default(),
        landmark: None,
    };
    let mut connection = Connection::open(&gucs::engine_socket(), &hello, 0)?;
    connection.call(Kind::Erase, Kind::Done, &uuid, Interrupts::Serve).map(drop)
}
