//! Runs `coldfront-<name> auto` on the database of the calling worker, and gives it a way to log in.
//!
//! The program obeys `pg_hba.conf`. If that demands a password, it logs in as [`ROLE`], which has a random one for
//! the duration of the run. The role belongs to the cluster, so only one worker at a time may set its password.

use std::{
    process::{Child, ExitStatus},
    time::{Duration, Instant},
};

use coldfront_core::account;
use pgrx::{Spi, bgworkers::BackgroundWorker, pg_sys};

use super::{attempt::try_transaction, children, commands, is_shutting_down, long_pass, metrics, reload_config};
use crate::pg::{auth, locks};

pub const ROLE: &str = "coldfront_auto_maintenance";
/// DROP DATABASE waits five seconds for other sessions to end.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The exit code of a program that could not connect.
pub(super) const EXIT_UNREACHABLE: i32 = 3;
/// The key of the lock that the user of [`ROLE`] holds, because a new password would lock its program out.
const ROLE_LOCK: i64 = i64::from_be_bytes(*b"cf_login");

/// The right to change the password of [`ROLE`]. It outlasts transactions.
pub(super) struct RoleLock(());

impl RoleLock {
    pub(super) fn try_take() -> Option<Self> {
        locks::try_session(ROLE_LOCK).then(|| Self(()))
    }
}

impl Drop for RoleLock {
    fn drop(&mut self) {
        locks::release_session(ROLE_LOCK);
    }
}

/// Runs the program to its end, or stops it once `is_wanted` returns false or someone needs the database exclusively.
pub fn run(name: &str, is_wanted: fn() -> bool) -> Result<(), String> {
    for [database, host, role] in try_transaction(logins)? {
        let mut command = commands::auto(name, &database, &host, &role);
        let role_lock = (role == ROLE).then(RoleLock::try_take).flatten();
        let is_borrowed = role == ROLE && role_lock.is_none();
        let password = if role_lock.is_some() {
            let (password, verifier) = try_transaction(|| Ok(auth::new_password()))?;
            set_login(Some(&verifier)).map(|()| Some(password))?
        } else {
            long_pass::shared_password().filter(|_| is_borrowed)
        };
        // An erasure is using the role. The work stays due.
        if is_borrowed && password.is_none() {
            return Ok(());
        }
        command.envs(password.iter().map(|password| ("PGPASSWORD", password)));
        let began = Instant::now();
        let goes_on = || {
            // Only archivers keep out of each other's way.
            if name == "archiver" {
                long_pass::step_aside_if_late(began.elapsed(), password.as_deref().unwrap_or_default());
            }
            is_wanted()
        };
        let output = metrics::capture(&mut command);
        let ended = children::spawn(&mut command).map(|child| watch(child, goes_on));
        if matches!(ended, Ok(None)) {
            end_sessions(name)?;
        }
        lock_role()?;
        if let (Some(output), Ok(Some(_))) = (output, &ended) {
            metrics::forward(name, output);
        }
        match ended.map_err(|error| format!("could not start coldfront-{name}: {error}"))? {
            // The password has ended with the long pass.
            Some(status) if status.code() == Some(EXIT_UNREACHABLE) && is_borrowed => return Ok(()),
            Some(status) if status.code() == Some(EXIT_UNREACHABLE) => {}
            Some(status) if !status.success() => {
                return Err(format!("coldfront-{name} ended with {status}; see the server log"));
            }
            _ => return Ok(()),
        }
    }
    Err(login_failure(name))
}

pub(super) fn login_failure(name: &str) -> String {
    format!(
        "coldfront-{name} could not log in; unless the server log shows another cause, add the line \
         \"local all {ROLE} scram-sha-256\" at the top of pg_hba.conf"
    )
}

/// Removes the role's password and its right to log in, if it has them and no other process is using it.
pub fn lock_role() -> Result<(), String> {
    RoleLock::try_take().map_or(Ok(()), |_held| set_login(None))
}

fn set_login(verifier: Option<&str>) -> Result<(), String> {
    try_transaction(|| store_login(verifier))
}

pub(super) fn store_login(verifier: Option<&str>) -> pgrx::spi::Result<()> {
    let statement = "SELECT coldfront._set_program_login($1, $2)";
    Spi::connect(|client| client.select(statement, None, &[ROLE.into(), verifier.into()]).map(drop))
}

/// Returns the database, the host and the role of each way to log in.
pub(super) fn logins() -> pgrx::spi::Result<Vec<[String; 3]>> {
    let query = "SELECT current_database()::text, host, role FROM coldfront._program_logins($1, $2)";
    Spi::connect(|client| {
        let rows = client.select(query, None, &[account::name().into(), ROLE.into()])?;
        rows.map(|row| Ok([row.get::<String>(1)?, row.get(2)?, row.get(3)?].map(Option::unwrap_or_default))).collect()
    })
}

/// Returns `None` if the program had to be stopped.
fn watch(mut child: Child, is_wanted: impl Fn() -> bool) -> Option<ExitStatus> {
    while BackgroundWorker::wait_latch(Some(POLL_INTERVAL)) {
        // Commands on other databases wait until every process has absorbed their signal barrier.
        pg_sys::check_for_interrupts!();
        reload_config();
        let ended = child.try_wait();
        // A program that the shutdown has turned away has not failed.
        if is_shutting_down() {
            break;
        }
        if let Ok(Some(status)) = ended {
            return Some(status);
        }
        if !is_wanted() || BackgroundWorker::transaction(locks::is_database_locked) {
            break;
        }
    }
    // The programs are safe against a crash at any point.
    if let Err(error) = child.kill().and_then(|()| child.wait()) {
        pgrx::warning!("coldfront: could not stop process {}: {error}", child.id());
    }
    None
}

/// A session that waits for a lock would take seconds to notice that its client is gone.
fn end_sessions(name: &str) -> Result<(), String> {
    let statement = "SELECT pg_terminate_backend(pid, 2000) FROM coldfront._program_sessions($1) AS pid";
    try_transaction(|| Spi::run_with_args(statement, &[format!("coldfront-{name} auto").into()]))
}
