//! Waits for commits to a REST catalog. The outer error of each function means that the client has ended the wait.

use std::cell::OnceCell;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use coldfront_core::frame::Failure;
use coldfront_lake::LakeError;
use coldfront_lake::catalog::TableCommit;
use coldfront_lake::rest::Sender;

use crate::catalog::client;
use crate::error;
use crate::instance::Instance;
use crate::request::IsCanceled;

/// A COMMIT waits this long for the catalog before it leaves the publication to the background worker.
pub const STEP_LIMIT: Duration = Duration::from_secs(20);
/// How long a canceled commit still waits for an outcome that would otherwise be unknown.
const OUTCOME_GRACE: Duration = Duration::from_secs(1);

type Sent<T> = Result<Result<T, LakeError>, Failure>;

pub fn wait<T>(
    instance: &Instance,
    is_canceled: IsCanceled<'_>,
    operation: impl Future<Output = Result<T, LakeError>>,
) -> Sent<T> {
    let lake = instance.require_catalog()?;
    instance.objects.wait(is_canceled, async { Ok(client::note_outage(lake, operation.await)) })
}

/// Fails while the catalog has asked for a pause in commits.
pub fn check_postponement(instance: &Instance) -> Result<(), Failure> {
    instance.require_catalog()?.client().check_postponement().map_err(|cause| error::from_catalog(&cause))
}

struct Deadline(Instant);

impl Sender for Deadline {
    fn on_send(&self) {}

    fn deadline(&self) -> Instant {
        self.0
    }
}

/// Sends a step of a joint commit. Recovery completes it or undoes it, so it can be abandoned at any time.
pub fn send_step(instance: &Instance, commits: &[TableCommit], is_canceled: IsCanceled<'_>) -> Sent<()> {
    let (lake, sender) = (instance.require_catalog()?, Deadline(Instant::now() + STEP_LIMIT));
    let sent = wait(instance, is_canceled, lake.catalog().commit(commits, &sender));
    lake.forget_heads();
    sent
}

struct Decision<'a> {
    on_send: &'a (dyn Fn() + Sync),
    has_one_table: bool,
    is_in_doubt: AtomicBool,
}

impl Sender for Decision<'_> {
    fn on_send(&self) {
        (self.on_send)();
        self.is_in_doubt.store(true, Relaxed);
    }

    fn on_rejected(&self) {
        // An earlier table may have been committed by a request of its own.
        self.is_in_doubt.store(!self.has_one_table, Relaxed);
    }
}

/// Sends a lone commit. It is reported as canceled only if it has not been applied and never will be.
pub fn send_deciding(
    instance: &Instance,
    commits: &[TableCommit],
    on_send: &(dyn Fn() + Sync),
    is_canceled: IsCanceled<'_>,
) -> Sent<()> {
    let sender = Decision { on_send, has_one_table: commits.len() == 1, is_in_doubt: false.into() };
    let (canceled_at, is_in_doubt) = (OnceCell::new(), || sender.is_in_doubt.load(Relaxed));
    let should_stop =
        || is_canceled() && (!is_in_doubt() || canceled_at.get_or_init(Instant::now).elapsed() > OUTCOME_GRACE);
    match wait(instance, &should_stop, instance.require_catalog()?.catalog().commit(commits, &sender)) {
        Err(stop) if is_in_doubt() => {
            let what = commits.iter().map(|commit| commit.table.to_string()).collect::<Vec<_>>().join(", ");
            Ok(Err(LakeError::InDoubt { what, cause: stop.message }))
        }
        sent => sent,
    }
}
