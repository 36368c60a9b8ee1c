//! `serve` runs passes on a schedule, in the configured time zone. Scheduled times that fall within a running pass are
//! skipped.

use std::time::Duration;

use chrono::Utc;
use coldfront_program::error::ProgramError;
use coldfront_program::monitoring;
use coldfront_program::outage::Outage;
use coldfront_program::schedule::{self, Schedule, Tz};
use coldfront_program::standby::{self, StandbyMonitor};
use coldfront_telemetry::maintenance::ARCHIVER;
use tokio::signal::unix::{SignalKind, signal};

use crate::cli::Run;
use crate::db::{self, During};
use crate::error::{Error, Result};
use crate::lifecycle::Lifecycle;
use crate::metrics;
use crate::pass;
use crate::settings::Settings;

pub async fn run(settings: &Settings) -> Result<()> {
    let (schedule, zone) = parse(settings)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(ProgramError::Runtime)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(ProgramError::Runtime)?;
    let (outage, mut monitor, mut retry) = (Outage::default(), StandbyMonitor::default(), None);
    if let Some(listen) = settings.metrics_listen {
        outage.serve_http(listen, &metrics::ALL, metrics::FAILURES_TOTAL).map_err(ProgramError::from)?;
    }
    loop {
        let Some(next) = schedule::next(&schedule, zone, Utc::now()) else {
            return Err(Error::usage("the schedule has no future occurrence"));
        };
        let wait = (next.with_timezone(&Utc) - Utc::now()).to_std().unwrap_or_default();
        let wait = match retry {
            Some(pause) => wait.min(pause),
            None => {
                tracing::info!(%next, "waiting");
                wait
            }
        };
        let pass = async {
            let ((), exported) = tokio::join!(tokio::time::sleep(wait), export_gauges(settings));
            if let Err(error) = exported {
                tracing::warn!("could not update the metrics: {}", error.chain());
            }
            once(settings, &outage, &mut monitor).await
        };
        // The next pass completes an interrupted one, so shutdown does not have to wait.
        tokio::select! {
            pause = pass => retry = pause,
            _ = terminate.recv() => break,
            _ = interrupt.recv() => break,
        }
    }
    tracing::info!("stopping");
    Ok(())
}

/// Runs at the start and after each pass, so that a table has its series even if no pass ever succeeds.
async fn export_gauges(settings: &Settings) -> Result<()> {
    if settings.metrics_listen.is_some() {
        let gauges: Vec<monitoring::Gauge> = sqlx::query_as("SELECT * FROM coldfront._archiver_gauges(false)")
            .fetch_all(&mut db::connect(settings).await?)
            .await
            .during("reading the state of the tables")?;
        monitoring::export(ARCHIVER, &gauges);
    }
    Ok(())
}

/// Runs one pass. Returns a retry delay if it did not reach any table.
async fn once(settings: &Settings, outage: &Outage, monitor: &mut StandbyMonitor) -> Option<Duration> {
    match choose(settings, monitor).await {
        Ok(None) => {
            outage.over();
            Some(standby::POLL_INTERVAL)
        }
        Ok(Some(chosen)) => {
            // `/healthz` keeps reporting the previous pass until this one ends.
            match pass::all(&chosen, settings).await {
                failed if failed > 0 && failed == chosen.len() => outage.failed_everywhere(failed),
                _ => outage.over(),
            }
            None
        }
        Err(error) => Some(outage.failed(error.chain(), metrics::FAILURES_TOTAL)),
    }
}

/// Selects the lifecycles to process, or returns `None` while the server is a standby.
async fn choose(settings: &Settings, monitor: &mut StandbyMonitor) -> Result<Option<Vec<Lifecycle>>> {
    if monitor.is_standby(&mut db::connect(settings).await?).await? {
        return Ok(None);
    }
    pass::choose(&Run::default(), settings).await.map(Some)
}

fn parse(settings: &Settings) -> Result<(Schedule, Tz)> {
    let text = settings.schedule.as_deref().ok_or_else(|| {
        Error::usage("serve needs a schedule: set --schedule, COLDFRONT_ARCHIVER_SCHEDULE, or schedule in the configuration file")
    })?;
    Ok((schedule::parse(text)?, schedule::time_zone(&settings.time_zone)?))
}
