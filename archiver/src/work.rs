//! The context for processing one table, with helpers that record its metrics.

use std::time::Instant;

use coldfront_program::indexes::{Indexes, Patience};
use coldfront_program::table::Table;
use coldfront_telemetry::label_value;
use sqlx::postgres::PgConnection;

use crate::db;
use crate::error::Result;
use crate::metrics;
use crate::settings::Settings;

/// A table being worked on.
pub struct Work<'a> {
    pub table: Table,
    pub settings: &'a Settings,
    pub connection: PgConnection,
    /// Until then, a step takes its exclusive locks without another wait for the readers of standbys.
    pub next_wait_for_readers: Option<Instant>,
    /// All waits of the pass for the indexes of cold rows share this.
    patience: Patience,
}

impl<'a> Work<'a> {
    pub async fn begin(table: Table, settings: &'a Settings) -> Result<Self> {
        let connection = db::connect_for(&table, settings).await?;
        Ok(Self {
            table,
            settings,
            connection,
            next_wait_for_readers: None,
            patience: Patience::new(settings.is_automatic),
        })
    }

    pub async fn complete_indexes(&mut self, indexes: &Indexes) {
        indexes.complete(&mut self.connection, &mut self.patience).await;
    }

    /// Records the duration of a phase.
    pub fn record_phase(&self, phase: &'static str, since: Instant) {
        ::metrics::histogram!(metrics::PHASE_SECONDS, "table" => label_value(&self.table), "phase" => phase)
            .record(since.elapsed().as_secs_f64());
    }

    pub fn count(&self, name: &'static str, n: i64) {
        ::metrics::counter!(name, "table" => label_value(&self.table)).increment(u64::try_from(n).unwrap_or(0));
    }

    pub fn partitions(&self, done: &'static str, n: usize) {
        ::metrics::counter!(metrics::PARTITIONS_TOTAL, "table" => label_value(&self.table), "done" => done)
            .increment(n as u64);
    }
}
