//! Runs in the workers that refresh published tables. See `sql/publishing/schedule.sql`.
//!
//! A period can be a second or a year, so this job has no rounds. Each worker performs one step for each location that is due,
//! and tells the launcher when its database needs the next one. A procedure that waits for a refresh does the same.

use std::{
    sync::atomic::{AtomicU64, Ordering::SeqCst},
    time::Duration,
};

use pgrx::{PGRXSharedMemory, PgAtomic, Spi, pg_sys::Oid};

use super::attempt::Steps;
use crate::{catalog::installation, delta::shmem, gucs::maintenance::naptime, pg::process, publishing::publishers};

/// Work that has given way, or has found no worker slot, is repeated after this time.
pub(super) const RETRY: Duration = Duration::from_secs(1);
/// The delay of a database that publishes nothing.
const NEVER: u32 = u32::MAX;

/// Each message has the OID of a database in its upper half, and a delay in milliseconds in its lower half.
struct Mailbox([AtomicU64; 64]);

// SAFETY: the struct is plain data without pointers into process-local memory.
unsafe impl PGRXSharedMemory for Mailbox {}

// SAFETY: no other shared memory object has this name.
static MAILBOX: PgAtomic<Mailbox> = unsafe { PgAtomic::new(c"coldfront publishing") };

/// Requests the shared memory. Runs once, when the library is loaded.
#[allow(unexpected_cfgs, reason = "the macro tests for PostgreSQL versions that this crate does not support")]
pub fn init() {
    pgrx::pg_shmem_init!(MAILBOX = Mailbox([const { AtomicU64::new(0) }; 64]));
    publishers::init();
}

/// Asks for a worker in this database after a delay, or with `None` says that it needs none. If the message is lost, a database
/// that has had a worker gets the next one after `coldfront.maintenance_naptime`.
pub fn announce(delay: Option<Duration>) {
    // A change of the server's clock or of its identity is noticed after that time too.
    let ms = delay.map_or(NEVER, |delay| delay.min(naptime()).as_millis() as u32);
    let message = u64::from(process::database().to_u32()) << 32 | u64::from(ms);
    let mut slots = MAILBOX.get().0.iter();
    slots.find(|slot| slot.load(SeqCst) == message || slot.compare_exchange(0, message, SeqCst, SeqCst).is_ok());
    shmem::wake_launcher();
}

/// Returns the databases that have sent a message, each with the delay that it has asked for.
pub(super) fn take_messages() -> impl Iterator<Item = (Oid, Option<Duration>)> {
    let messages = MAILBOX.get().0.iter().map(|slot| slot.swap(0, SeqCst)).filter(|message| *message != 0);
    messages.map(|message| {
        let (database, ms) = (Oid::from((message >> 32) as u32), message as u32);
        (database, (ms != NEVER).then(|| Duration::from_millis(ms.into())))
    })
}

pub fn run(steps: Steps) {
    // Unlike `Spi::get_one`, this assigns no transaction ID, so an idle server writes no WAL.
    let due = || match installation::is_current() {
        true => Spi::connect(|client| {
            let rows = client.select("SELECT coldfront._due_locations()", None, &[])?;
            rows.filter_map(|row| row.get::<String>(1).transpose()).collect()
        }),
        false => Ok(Vec::new()),
    };
    let is_publisher = || match installation::is_current() {
        true => Spi::connect(|client| client.select("SELECT coldfront._is_publisher()", None, &[])?.first().get_one()),
        false => Ok(None),
    };
    if let Some(found) = steps.attempt("look for published tables", is_publisher) {
        publishers::note(found == Some(true));
    }
    let mut has_given_way = false;
    for url in steps.attempt("look for published tables", due).unwrap_or_default() {
        has_given_way |= refresh(steps, &url).is_none();
    }
    let delay = || match installation::is_current() {
        true => {
            Spi::connect(|client| client.select("SELECT coldfront._next_refresh_ms()", None, &[])?.first().get_one())
        }
        // The update can bring publications with it.
        false => Ok(installation::is_present().then_some(i64::MAX)),
    };
    let least = if has_given_way { RETRY } else { Duration::ZERO };
    let delay = steps.attempt("schedule the refresh of published tables", delay);
    announce(delay.map_or(Some(naptime()), |ms| Some(least.max(Duration::from_millis(ms?.max(0).cast_unsigned())))));
}

/// Runs the phases of a location, each in a transaction of its own. Returns `None` if it has given way.
fn refresh(steps: Steps, url: &str) -> Option<()> {
    let mut phase = Some("survey".to_owned());
    while let Some(current) = phase.take() {
        let arguments = || [url.into(), current.as_str().into()];
        match steps
            .run(|| Spi::get_one_with_args::<String>("SELECT coldfront._run_refresh_phase($1, $2)", &arguments()))?
        {
            Ok(Some(next)) if next == "busy" => return None,
            Ok(next) => phase = next,
            // The function cannot catch a timeout.
            Err(cause) => {
                let arguments = || [url.into(), cause.as_str().into()];
                let record = || Spi::run_with_args("SELECT coldfront._abandon_refresh($1, $2)", &arguments());
                steps.attempt("record the failure of a refresh", record)?;
            }
        }
    }
    Some(())
}
