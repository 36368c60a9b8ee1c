//! The archiver's effective settings. Precedence: command line, environment, configuration file, default.

use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::time::Duration;

use coldfront_program::error::ProgramError;
use coldfront_program::servers::Servers;
use coldfront_program::settings;
use sqlx::ConnectOptions;

use crate::cli::{Cli, Command};

const EXPORT_JOBS: usize = 2;
const LOCK_WAIT_S: u64 = 600;
const AUTOMATIC_LOCK_WAIT_S: u64 = 60;

#[derive(Debug, Clone)]
pub struct Settings {
    pub connection: Servers,
    pub jobs: usize,
    pub export_jobs: usize,
    pub lock_wait: Duration,
    pub schedule: Option<String>,
    pub time_zone: String,
    pub metrics_listen: Option<SocketAddr>,
    /// The server's background worker has started the archiver, and has other work waiting.
    pub is_automatic: bool,
}

impl Cli {
    pub fn settings(&self) -> Result<Settings, ProgramError> {
        let file = coldfront_core::config::load(self.config.as_deref())?.archiver;
        let dsn = self.dsn.as_deref().or(file.dsn.as_deref());
        let listen = self.metrics_listen.as_deref().or(file.metrics_listen.as_deref());
        let is_automatic = matches!(self.command, Command::Auto);
        let name = if is_automatic { "coldfront-archiver auto" } else { "coldfront-archiver" };
        let lock_wait_s =
            if is_automatic { Some(AUTOMATIC_LOCK_WAIT_S) } else { self.lock_wait_s.or(file.lock_wait_s) };
        Ok(Settings {
            is_automatic,
            // Slow statements are normal here, so the driver should not log them.
            connection: settings::connection(dsn, name)?.map(ConnectOptions::disable_statement_logging),
            jobs: self.jobs.or(file.jobs).map_or(1, NonZeroUsize::get),
            export_jobs: self.export_jobs.or(file.export_jobs).map_or(EXPORT_JOBS, NonZeroUsize::get),
            lock_wait: Duration::from_secs(lock_wait_s.unwrap_or(LOCK_WAIT_S)),
            schedule: self.schedule.clone().or(file.schedule),
            time_zone: self.time_zone.clone().or(file.time_zone).unwrap_or_else(|| "UTC".to_owned()),
            metrics_listen: settings::metrics_listen(listen)?,
        })
    }
}
