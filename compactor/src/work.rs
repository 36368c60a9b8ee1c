//! The context of a task: the relation, access to its catalog and object store, and the outcome to report.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use coldfront_lake::catalog::Catalog;
use coldfront_lake::metadata::Loaded;
use coldfront_lake::read::{Cache, Reader};
use coldfront_program::database;
use sqlx::PgConnection;
use tokio::sync::OnceCell;

use crate::claim::Job;
use crate::compact;
use crate::db::{self, Relation};
use crate::error::{Error, Result};
use crate::lake::write_lock::Claim;
use crate::neighbors::TableDirectory;
use crate::settings::Settings;

/// A commit first tries a head up to this age without reloading it. The catalog rejects it if it is outdated.
const FRESH: Duration = Duration::from_secs(1);

/// Where the tables of the catalog keep files; read at most once in a run.
pub type Locations = Arc<OnceCell<Vec<TableDirectory>>>;

pub struct Work<'a> {
    pub relation: &'a Relation,
    pub settings: &'a Settings,
    pub catalog: Arc<Catalog>,
    pub locations: Locations,
    pub reader: Arc<Reader>,
    pub jobs: usize,
    pub dry_run: bool,
    /// Whether a summary may count more files than its snapshot lists.
    pub recounts: bool,
    /// The job that has locked the table, if the work changes anything.
    pub job: Option<Job>,
    /// The UUID of the table that was loaded first. The registry may not have it yet.
    uuid: OnceLock<String>,
    /// The last state that compaction saw, for the table's statistics.
    pub measured: Option<compact::State>,
    /// Snapshot that was loaded last, and when.
    seen: Mutex<Option<(Option<i64>, Instant)>>,
}

/// The summary and the metric increments of a task.
#[derive(Debug, Default)]
pub struct Outcome {
    pub text: String,
    pub counts: Vec<(&'static str, u64)>,
}

impl Outcome {
    pub fn nothing(text: impl Into<String>) -> Self {
        Self { text: text.into(), counts: Vec::new() }
    }

    pub fn done(text: String, counts: &[(&'static str, u64)]) -> Self {
        Self { text, counts: counts.to_vec() }
    }
}

impl<'a> Work<'a> {
    pub fn begin(
        relation: &'a Relation,
        settings: &'a Settings,
        catalog: Arc<Catalog>,
        locations: Locations,
        cache: Arc<Cache>,
        dry_run: bool,
    ) -> Self {
        catalog.bind(&relation.id, relation.uuid.clone());
        Self {
            relation,
            settings,
            locations,
            reader: Arc::new(Reader::new(catalog.stores().clone(), cache)),
            catalog,
            jobs: settings.jobs,
            dry_run,
            recounts: false,
            job: None,
            uuid: OnceLock::new(),
            measured: None,
            seen: Mutex::default(),
        }
    }

    pub async fn load(&self) -> Result<Loaded> {
        let head = self.catalog.load(&self.relation.id).await?;
        let uuid = head.metadata.uuid().to_string();
        if *self.uuid.get_or_init(|| uuid.clone()) != uuid {
            return Err(self.catalog.other_table(&self.relation.id).into());
        }
        self.loaded(&head);
        Ok(head)
    }

    pub fn loaded(&self, head: &Loaded) {
        *self.seen() = Some((head.metadata.current_snapshot_id(), Instant::now()));
    }

    /// Whether this head was loaded within [`FRESH`].
    pub fn is_fresh(&self, head: &Loaded) -> bool {
        self.seen().is_some_and(|(id, at)| id == head.metadata.current_snapshot_id() && at.elapsed() < FRESH)
    }

    fn seen(&self) -> std::sync::MutexGuard<'_, Option<(Option<i64>, Instant)>> {
        self.seen.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Opens a connection for the write lock. It is separate from the one with the compactor's lock, and can fail
    /// independently.
    pub async fn claims(&self) -> Result<PgConnection> {
        Ok(database::open(&self.settings.connection, self.settings.lock_wait).await?)
    }

    /// Takes the table's write lock. The wait is limited, so that other tables are not starved.
    pub async fn claim<'c>(&self, connection: &'c mut PgConnection) -> Result<Claim<'c>> {
        let mut claim = Claim::take(connection, &self.relation.to_string(), &self.relation.reference).await?;
        self.require_job(claim.connection()).await?;
        Ok(claim)
    }

    /// Fails unless the job still holds its locks, and its table is still that of a relation. `connection` must be one of
    /// [`Self::claims`].
    pub async fn require_job(&self, connection: &mut PgConnection) -> Result<()> {
        if let Some(job) = self.job
            && !job.is_running(connection).await?
        {
            return Err(Error::Refused(format!(
                "the session that had locked {} for this task has ended",
                self.relation
            )));
        }
        match db::is_registered(connection, self.relation, self.uuid.get()).await? {
            true => Ok(()),
            false => Err(Error::Refused(format!("{} was dropped, released or replaced concurrently", self.relation))),
        }
    }

    /// Requests to the catalog and the store so far.
    pub fn requests(&self) -> u64 {
        self.catalog.requests() + self.catalog.stores().requests()
    }
}
