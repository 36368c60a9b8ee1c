//! Runs the archiver or the compactor for a procedure that a user has called. It logs in as for
//! [automatic maintenance](super::program).
//!
//! The program waits for older transactions, so the procedure keeps none open while it waits in turn.

use std::{
    io::{self, Seek},
    process::{Child, Command, ExitStatus},
    time::{Duration, Instant},
};

use coldfront_core::sqlstate;
use pgrx::pg_sys;

use super::{
    children, commands,
    login::{Login, ROLE},
    metrics,
    program::{self, EXIT_UNREACHABLE},
};
use crate::{
    error::{Error, OrRaise, Result},
    pg::{call::Call, interrupts, privilege, xact},
};

const POLL_MS: i64 = 50;
/// Only the caller waits for this program, and can cancel it.
const PATIENCE: &str = "-c coldfront.owner_code_timeout=1h";

/// Kills the program if an error ends the wait. It is safe against a crash at any point.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // Both calls do nothing for a program that has ended.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Runs the work of a procedure so that it can commit, or raises an error that names the `action` if it cannot.
pub fn with_commits(call: Call<'_>, action: &str, work: impl FnOnce() -> Result<()>) {
    if !call.may_commit() {
        let message = format!("coldfront: cannot {action} inside a transaction block or a function");
        Error::refused(sqlstate::ACTIVE_SQL_TRANSACTION, message, "Commit first, and send the CALL by itself.").raise();
    }
    report_statistics();
    // SAFETY: the connection is closed below, or by the abort that follows an error.
    unsafe { pg_sys::SPI_connect_ext(pg_sys::SPI_OPT_NONATOMIC as i32) };
    work().or_raise();
    // SAFETY: this closes the connection from above.
    unsafe { pg_sys::SPI_finish() };
}

/// Lets the program see which indexes this session has just used. PostgreSQL reports statistics only between transactions,
/// and SPI leaves no room between two of them.
fn report_statistics() {
    // SAFETY: the procedure may commit, and these are the steps of `SPI_commit`. Those cannot be taken from outside while
    // another procedure is connected to SPI. The memory context belongs to the portal, which outlasts the transaction.
    unsafe {
        if !pg_sys::SPI_inside_nonatomic_context() {
            let context = pg_sys::CurrentMemoryContext;
            pg_sys::HoldPinnedPortals();
            pg_sys::ForgetPortalSnapshots();
            pg_sys::CommitTransactionCommand();
            pg_sys::pgstat_report_stat(true);
            pg_sys::StartTransactionCommand();
            pg_sys::CurrentMemoryContext = context;
        }
    }
}

/// Runs `coldfront-<name>` within [`with_commits`], and returns its exit status and its standard output.
pub fn program(name: &str, arguments: &[String]) -> Result<(ExitStatus, String)> {
    let mut unreachable = None;
    for [database, host, role] in as_superuser(program::logins)? {
        let mut command = commands::own(name, &database, &host, &role);
        command.args(arguments).env("PGOPTIONS", format!("{} {PATIENCE}", commands::OWN_OPTIONS));
        let ended = match role == ROLE {
            true => run_with_password(&mut command)?,
            false => run(&mut command)?,
        };
        if ended.0.code() != Some(EXIT_UNREACHABLE) {
            return Ok(ended);
        }
        unreachable = Some(ended);
    }
    let no_login =
        || Error::value(sqlstate::INVALID_AUTHORIZATION, format!("coldfront: {}", program::login_failure(name)));
    unreachable.ok_or_else(no_login)
}

/// Runs the extension's own SQL in a transaction of its own.
pub fn as_superuser<T>(work: impl FnOnce() -> pgrx::spi::Result<T>) -> Result<T> {
    let done = xact::with_snapshot(|| privilege::as_bootstrap_superuser(work));
    commit();
    done.map_err(|cause| {
        Error::value(sqlstate::INTERNAL, format!("coldfront: could not execute internal statement: {cause}"))
    })
}

fn commit() {
    // SAFETY: SPI raises an error unless the procedure may commit. No memory of the transaction is used afterwards.
    unsafe { pg_sys::SPI_commit() };
}

fn run_with_password(command: &mut Command) -> Result<(ExitStatus, String)> {
    let login = as_superuser(Login::open)?;
    let ended = run(command.env("PGPASSWORD", login.password()));
    interrupts::held(|| as_superuser(|| login.close()))?;
    ended
}

fn run(command: &mut Command) -> Result<(ExitStatus, String)> {
    let path = command.get_program().display().to_string();
    let failed = |error| Error::value(sqlstate::SYSTEM_ERROR, format!("coldfront: could not run {path}: {error}"));
    let mut output = metrics::capture(command).ok_or_else(io::Error::last_os_error).map_err(failed)?;
    let mut running = Running(children::spawn(command).map_err(failed)?);
    loop {
        if let Some(status) = running.0.try_wait().map_err(failed)? {
            return Ok((status, output.rewind().and_then(|()| io::read_to_string(output)).map_err(failed)?));
        }
        pause()?;
    }
}

pub fn sleep(time: Duration) -> Result<()> {
    let began = Instant::now();
    while began.elapsed() < time {
        pause()?;
    }
    Ok(())
}

/// Returns a cancel request as an error instead of raising it, so that the role can still be locked again.
fn pause() -> Result<()> {
    interrupts::wait_latch(POLL_MS);
    if interrupts::pending() {
        return Err(Error::value(sqlstate::QUERY_CANCELED, "canceling statement due to user request"));
    }
    interrupts::serve();
    commit();
    Ok(())
}
