//! The part of `serve` that verifies the tables on a schedule.

use std::collections::HashMap;

use chrono::{DateTime, Utc};
use coldfront_lake::verify::Depth;
use coldfront_program::monitoring::Gauge;
use coldfront_program::schedule::{self, Schedule, Tz};
use coldfront_telemetry::label_value;
use coldfront_telemetry::maintenance::{COMPACTOR_FAILED, COMPACTOR_LAST_SUCCESS};

use crate::error::Result;
use crate::metrics;
use crate::run::Session;
use crate::settings::Settings;

pub struct Monitor {
    schedule: Option<Schedule>,
    zone: Tz,
    last_run: DateTime<Utc>,
    /// Whether the last verification of each table failed, and the Unix time of the last that did not.
    outcomes: HashMap<String, (bool, Option<f64>)>,
}

impl Monitor {
    pub fn new(settings: &Settings, zone: Tz) -> Result<Self> {
        let text = settings.schedule.verify.as_deref().filter(|text| !text.is_empty());
        Ok(Self {
            schedule: text.map(schedule::parse).transpose()?,
            zone,
            last_run: Utc::now(),
            outcomes: HashMap::new(),
        })
    }

    pub async fn round(&mut self, session: &mut Session<'_>) -> Result<()> {
        let next = self.schedule.as_ref().and_then(|schedule| schedule::next(schedule, self.zone, self.last_run));
        if next.is_some_and(|next| next <= Utc::now()) {
            self.verify_all(session).await?;
            self.last_run = Utc::now();
        }
        Ok(())
    }

    /// Adds the outcomes for the tables that still exist, each of which has one gauge of its damaged files.
    pub fn add_gauges(&self, gauges: &mut Vec<Gauge>) {
        let mut own = Vec::new();
        for (_, table, task, _) in gauges.iter().filter(|(_, _, task, _)| task == "verify") {
            let Some(&(has_failed, succeeded_at)) = self.outcomes.get(table) else { continue };
            let gauge = |name: &str, value: f64| (name.to_owned(), table.clone(), task.clone(), Some(value));
            own.push(gauge(COMPACTOR_FAILED, u8::from(has_failed).into()));
            own.extend(succeeded_at.map(|time| gauge(COMPACTOR_LAST_SUCCESS, time)));
        }
        gauges.append(&mut own);
    }

    async fn verify_all(&mut self, session: &mut Session<'_>) -> Result<()> {
        session.renew().await?;
        for relation in session.relations().await? {
            let labels = [("table", label_value(&relation)), ("task", "verify".to_owned())];
            let outcome = super::table(session, &relation, Depth::default()).await;
            ::metrics::counter!(metrics::RUNS_TOTAL, &labels).increment(1);
            ::metrics::counter!(metrics::FAILURES_TOTAL, &labels).increment(u64::from(outcome.is_err()));
            let (has_failed, succeeded_at) = self.outcomes.entry(relation.to_string()).or_default();
            *has_failed = outcome.is_err();
            match outcome {
                Ok(report) => {
                    *succeeded_at = Some(Utc::now().timestamp() as f64);
                    for fault in &report.faults {
                        tracing::error!(table = %relation, task = "verify", "{}", super::describe(fault));
                    }
                }
                Err(error) => tracing::error!(table = %relation, task = "verify", "{}", error.chain()),
            }
        }
        Ok(())
    }
}
