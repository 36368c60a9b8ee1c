//! `serve`: each task over each table whenever its schedule says, in the schedules' time zone. Tables and schedules are read
//! anew before each round, so a change takes effect without a restart.

use std::collections::HashMap;
use std::time::Duration;

use chrono::{DateTime, Utc};
use coldfront_core::config::CompactorSchedule;
use coldfront_program::error::ProgramError;
use coldfront_program::outage::Outage;
use coldfront_program::schedule::{self, Schedule, Tz};
use coldfront_program::standby::{self, StandbyMonitor};
use tokio::signal::unix::{SignalKind, signal};

use crate::cli::{PolicyArgs, Task};
use crate::db::Relation;
use crate::error::{Error, Result};
use crate::metrics;
use crate::run::Session;
use crate::settings::Settings;

/// How often it is looked what is due.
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
             has a schedule of its own are cared for"
        );
    }
    let mut terminate = signal(SignalKind::terminate()).map_err(ProgramError::Runtime)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(ProgramError::Runtime)?;
    let outage = Outage::default();
    if let Some(listen) = settings.metrics_listen {
        outage.serve_http(listen, &metrics::ALL).map_err(ProgramError::from)?;
    }
    let work = async {
        let (mut due, mut session, mut monitor) = (Due::new(settings, zone), None, StandbyMonitor::default());
        let mut pause = POLL_INTERVAL;
        loop {
            tokio::time::sleep(pause).await;
            pause = match round(settings, &mut session, &mut due, &mut monitor).await {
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
    // Work that is cut short is done again by the next round; what it leaves, the orphan task removes.
    tokio::select! {
        () = work => {}
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    tracing::info!("stopping");
    Ok(())
}

/// At how many tables a round worked, and at how many of them a task failed.
#[derive(Default)]
struct Done {
    tables: usize,
    failed: usize,
}

/// Performs what became due, unless the server is a standby. What a round that fails did not come to, is due in the next.
async fn round<'a>(
    settings: &'a Settings,
    session: &mut Option<Session<'a>>,
    due: &mut Due<'_>,
    monitor: &mut StandbyMonitor,
) -> Result<Option<Done>> {
    let mut done = Done::default();
    let session = match session {
        Some(session) => session,
        None => session.insert(Session::open(settings).await?),
    };
    if monitor.is_standby(&mut session.connection).await? {
        return Ok(None);
    }
    for relation in session.relations().await?.iter().filter(|relation| relation.enabled) {
        let tasks: Vec<Task> = Task::ALL.into_iter().filter(|task| due.take(relation, *task, Utc::now())).collect();
        if !tasks.is_empty() {
            session.renew().await?;
            done.tables += 1;
            done.failed += usize::from(!session.table(relation, &tasks, &PolicyArgs::default(), false).await?);
        }
    }
    Ok(Some(done))
}

/// When each task of each table was looked at last.
struct Due<'a> {
    settings: &'a Settings,
    zone: Tz,
    began: DateTime<Utc>,
    looked: HashMap<(String, Task), DateTime<Utc>>,
    /// None for what is not a cron expression, and was complained about.
    parsed: HashMap<String, Option<Schedule>>,
}

impl<'a> Due<'a> {
    fn new(settings: &'a Settings, zone: Tz) -> Self {
        Self { settings, zone, began: Utc::now(), looked: HashMap::new(), parsed: HashMap::new() }
    }

    /// Whether a task became due since it was looked at last, which it is now.
    fn take(&mut self, relation: &Relation, task: Task, now: DateTime<Utc>) -> bool {
        let from = self.looked.insert((relation.to_string(), task), now).unwrap_or(self.began);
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
    }
}
