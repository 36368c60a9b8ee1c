//! `serve` runs each task on each table according to its schedule, in the configured time zone. Tables and schedules
//! are reloaded before each round, so changes take effect without a restart.

use std::collections::HashMap;
use std::time::Duration;

use chrono::{DateTime, Utc};
use coldfront_core::config::CompactorSchedule;
use coldfront_program::error::ProgramError;
use coldfront_program::monitoring;
use coldfront_program::outage::Outage;
use coldfront_program::schedule::{self, Schedule, Tz};
use coldfront_program::standby::{self, StandbyMonitor};
use coldfront_telemetry::maintenance::COMPACTOR;
use tokio::signal::unix::{SignalKind, signal};

use crate::cli::{PolicyArgs, Task};
use crate::db::{During, Relation};
use crate::error::{Error, Result};
use crate::metrics;
use crate::run::Session;
use crate::settings::Settings;
use crate::verify::monitor::Monitor;

/// The interval between checks for due tasks.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub async fn run(settings: &Settings) -> Result<()> {
    let zone = schedule::time_zone(&settings.time_zone)?;
    let scheduled: Vec<(Task, &str)> = Task::ALL
        .into_iter()
        .filter_map(|task| Some((task, of_task(&settings.schedule, task).filter(|text| !text.is_empty())?)))
        .collect();
    for (task, text) in &scheduled {
        let Some(next) = schedule::next(&schedule::parse(text)?, zone, Utc::now()) else {
            return Err(Error::usage(format!("schedule \"{text}\" has no moment that lies ahead")));
        };
        tracing::info!(task = task.name(), %next, "waiting");
    }
    if scheduled.is_empty() {
        tracing::warn!(
            "[compactor.schedule] of the configuration file is empty: only tables whose row in coldfront.maintenance_config \
             has a schedule of its own are maintained"
        );
    }
    let mut terminate = signal(SignalKind::terminate()).map_err(ProgramError::Runtime)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(ProgramError::Runtime)?;
    let mut damage = Monitor::new(settings, zone)?;
    let outage = Outage::default();
    if let Some(listen) = settings.metrics_listen {
        outage.serve_http(listen, &metrics::ALL, metrics::FAILURES_TOTAL).map_err(ProgramError::from)?;
    }
    let work = async {
        let (mut due, mut session, mut monitor) = (Due::new(settings, zone), None, StandbyMonitor::default());
        let mut pause = POLL_INTERVAL;
        loop {
            tokio::time::sleep(pause).await;
            pause = match round(settings, &mut session, &mut due, &mut monitor, &mut damage).await {
                Ok(None) => {
                    outage.over();
                    standby::POLL_INTERVAL
                }
                Ok(Some(done)) => {
                    match done {
                        Done { tables: 0, .. } => outage.idle(),
                        Done { tables, failed } if failed == tables => outage.failed_everywhere(failed),
                        Done { .. } => outage.over(),
                    }
                    POLL_INTERVAL
                }
                Err(error) => {
                    session = None;
                    outage.failed(error.chain(), metrics::FAILURES_TOTAL)
                }
            };
        }
    };
    // The next round repeats interrupted work, and the orphan task removes its files.
    tokio::select! {
        () = work => {}
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    tracing::info!("stopping");
    Ok(())
}

/// The number of tables that a round processed, and of those with a failed task.
#[derive(Default)]
struct Done {
    tables: usize,
    failed: usize,
}

/// Runs the due tasks, unless the server is a standby. Tasks that a failed round did not reach remain due.
async fn round<'a>(
    settings: &'a Settings,
    session: &mut Option<Session<'a>>,
    due: &mut Due<'_>,
    monitor: &mut StandbyMonitor,
    damage: &mut Monitor,
) -> Result<Option<Done>> {
    let mut done = Done::default();
    let session = match session {
        Some(session) => session,
        None => session.insert(Session::open(settings).await?),
    };
    if monitor.is_standby(&mut session.connection).await? {
        monitoring::export(COMPACTOR, &[]);
        return Ok(None);
    }
    // This comes first, so that a table has its series even if no round ever ends.
    export_gauges(session, damage).await?;
    for relation in session.relations().await?.iter().filter(|relation| relation.enabled) {
        let tasks: Vec<Task> = Task::ALL.into_iter().filter(|task| due.take(relation, *task, Utc::now())).collect();
        if !tasks.is_empty() {
            session.renew().await?;
            done.tables += 1;
            let args = PolicyArgs { is_scheduled: true, ..PolicyArgs::default() };
            done.failed += usize::from(!session.table(relation, &tasks, &args, false).await?);
        }
    }
    damage.round(session).await?;
    Ok(Some(done))
}

async fn export_gauges(session: &mut Session<'_>, damage: &Monitor) -> Result<()> {
    if session.settings.metrics_listen.is_none() {
        return Ok(());
    }
    let is_scheduled = |task: &Task| of_task(&session.settings.schedule, *task).is_some_and(|text| !text.is_empty());
    let tasks: Vec<_> = Task::ALL.into_iter().filter(is_scheduled).map(|task| task.name().to_owned()).collect();
    let mut gauges: Vec<monitoring::Gauge> = sqlx::query_as("SELECT * FROM coldfront._compactor_gauges($1)")
        .bind(tasks)
        .fetch_all(&mut session.connection)
        .await
        .during("reading the state of the tables")?;
    damage.add_gauges(&mut gauges);
    monitoring::export(COMPACTOR, &gauges);
    Ok(())
}

/// Tracks when each task of each table was last checked.
struct Due<'a> {
    settings: &'a Settings,
    zone: Tz,
    began: DateTime<Utc>,
    last_checked: HashMap<(String, Task), DateTime<Utc>>,
    /// The parsed schedules. `None` marks an invalid one that has already been logged.
    parsed: HashMap<String, Option<Schedule>>,
}

impl<'a> Due<'a> {
    fn new(settings: &'a Settings, zone: Tz) -> Self {
        Self { settings, zone, began: Utc::now(), last_checked: HashMap::new(), parsed: HashMap::new() }
    }

    /// Returns whether a task has become due since the last check, and records this check.
    fn take(&mut self, relation: &Relation, task: Task, now: DateTime<Utc>) -> bool {
        if task == Task::Offload {
            return relation.is_offload_due;
        }
        let from = self.last_checked.insert((relation.to_string(), task), now).unwrap_or(self.began);
        let text = relation.configured.schedule(task).or(of_task(&self.settings.schedule, task));
        let Some(text) = text.filter(|text| !text.is_empty()) else { return false };
        let schedule = self.parsed.entry(text.to_owned()).or_insert_with(|| match schedule::parse(text) {
            Ok(schedule) => Some(schedule),
            Err(error) => {
                tracing::error!(table = %relation, task = task.name(), "{error}");
                None
            }
        });
        let next = schedule.as_ref().and_then(|schedule| schedule::next(schedule, self.zone, from));
        next.is_some_and(|next| next <= now)
    }
}

fn of_task(schedule: &CompactorSchedule, task: Task) -> Option<&str> {
    match task {
        Task::Compact => schedule.compact.as_deref(),
        Task::RewriteManifests => schedule.rewrite_manifests.as_deref(),
        Task::Expire => schedule.expire.as_deref(),
        Task::Metadata => schedule.metadata.as_deref(),
        Task::Orphans => schedule.orphans.as_deref(),
        Task::Offload => None,
    }
}
