//! `run` performs the tasks once on each table. The failure of one table does not affect the others.

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Instant;

use coldfront_core::frame::Lake;
use coldfront_lake::catalog::Catalog;
use coldfront_lake::metadata::Loaded;
use coldfront_lake::read::Cache;
use coldfront_lake::store::{self, ErrorKind};
use coldfront_lake::{LakeError, history};
use coldfront_program::error::EXIT_FAILED;
use coldfront_program::indexes::{Indexes, Patience};
use coldfront_program::table::Table;
use coldfront_program::{output, standby};
use coldfront_telemetry::label_value;
use sqlx::PgConnection;

use crate::claim::Job;
use crate::cli::{PolicyArgs, Run, Task};
use crate::db::{During, Relation};
use crate::error::{Error, Result};
use crate::lake;
use crate::policy::Policy;
use crate::settings::Settings;
use crate::work::{Locations, Outcome, Work};
use crate::{claim, clones, compact, db, expire, manifests, metrics, offload, old_metadata, orphans, state};

const RECORD: &str = "
INSERT INTO coldfront.maintenance_run AS r
       (schema_name, table_name, task, started_at, finished_at, outcome, failed, succeeded_at)
SELECT v.schema_name, v.table_name, $3, now() - $4 * interval '1 second', now(), $5, $6, CASE WHEN $7 THEN now() END
  FROM coldfront.tiered_views AS v WHERE v.schema_name = $1 AND v.table_name = $2 FOR KEY SHARE SKIP LOCKED
ON CONFLICT (schema_name, table_name, task) DO UPDATE
   SET started_at = EXCLUDED.started_at, finished_at = EXCLUDED.finished_at,
       outcome = EXCLUDED.outcome, failed = EXCLUDED.failed,
       succeeded_at = coalesce(EXCLUDED.succeeded_at, r.succeeded_at)";

/// Connection, lake and catalog of a run.
pub struct Session<'a> {
    pub settings: &'a Settings,
    pub connection: PgConnection,
    pub lake: Lake,
    pub catalog: Arc<Catalog>,
    pub locations: Locations,
    /// The manifest cache, which tasks and rounds share.
    pub cache: Arc<Cache>,
}

impl<'a> Session<'a> {
    pub async fn open(settings: &'a Settings) -> Result<Self> {
        let mut connection = db::connect(settings).await?;
        let lake = lake::settings::read(&mut connection, settings.writes_files).await?;
        let catalog = Arc::new(lake::catalog::open(&lake, &settings.connection)?);
        Ok(Self { settings, connection, lake, catalog, locations: Locations::default(), cache: Arc::default() })
    }

    /// Reloads the lake's settings and credentials.
    pub async fn renew(&mut self) -> Result<()> {
        self.locations = Locations::default();
        self.follow_settings().await
    }

    async fn follow_settings(&mut self) -> Result<()> {
        let lake = lake::settings::read(&mut self.connection, self.settings.writes_files).await?;
        if lake != self.lake {
            self.catalog = Arc::new(lake::catalog::open(&lake, &self.settings.connection)?);
            self.cache = Arc::default();
            self.lake = lake;
        }
        Ok(())
    }

    pub async fn relations(&mut self) -> Result<Vec<Relation>> {
        db::relations(&mut self.connection).await
    }

    /// Finds the relation that `--table` names.
    pub async fn relation(&mut self, name: &str) -> Result<Relation> {
        let wanted = Table::parse(name)?;
        let mut all = self.relations().await?.into_iter();
        all.find(|relation| relation.schema == wanted.schema && relation.table == wanted.name).ok_or_else(|| {
            Error::usage(format!(
                "{name} has no cold part in this database; SELECT * FROM coldfront.tiered_views lists the tables that do"
            ))
        })
    }
}

pub async fn run(args: &Run, settings: &Settings) -> Result<ExitCode> {
    args.policy.check()?;
    let mut session = Session::open(settings).await?;
    if !args.dry_run {
        standby::refuse(&mut session.connection).await?;
    }
    let relations = match &args.table {
        Some(name) => vec![session.relation(name).await?],
        None => session.relations().await?.into_iter().filter(|relation| relation.enabled).collect(),
    };
    let tasks = if args.tasks.is_empty() { Task::ALL.to_vec() } else { args.tasks.clone() };
    let mut failed = false;
    for relation in &relations {
        failed |= !session.table(relation, &tasks, &args.policy, args.dry_run).await?;
    }
    Ok(if failed { ExitCode::from(EXIT_FAILED) } else { ExitCode::SUCCESS })
}

impl Session<'_> {
    /// Performs tasks on a table. Returns false if any of them failed.
    pub async fn table(
        &mut self,
        relation: &Relation,
        tasks: &[Task],
        args: &PolicyArgs,
        dry_run: bool,
    ) -> Result<bool> {
        let mut locked = claim::lock_table(&mut self.connection, relation).await;
        if matches!(locked, Err(Error::Busy(_)))
            && !args.is_automatic
            && claim::stop_automatic(&mut self.connection).await?
        {
            locked = claim::lock_table(&mut self.connection, relation).await;
        }
        match locked {
            Err(Error::Busy(table)) => {
                tracing::info!(%table, "skipping the table while another compactor works on it");
                return Ok(true);
            }
            other => other?,
        }
        // The table's files may have gone to a new bucket since this session was opened.
        self.follow_settings().await?;
        let mut ok = true;
        for task in tasks.iter().filter(|task| **task != Task::Offload || relation.has_offload_policy) {
            match self.task(relation, *task, args, dry_run).await {
                Ok(has_succeeded) => ok &= has_succeeded,
                Err(error) if dry_run => return Err(error),
                Err(error) => return self.reconnect(relation, *task, error).await.map(|()| false),
            }
        }
        claim::unlock_table(&mut self.connection, relation).await?;
        Ok(ok)
    }

    /// Goes on after a task has lost the session and its locks. A function of the table can end the session, and would
    /// otherwise keep every run from reaching the tables after it.
    async fn reconnect(&mut self, relation: &Relation, task: Task, error: Error) -> Result<()> {
        let Ok(connection) = db::connect(self.settings).await else { return Err(error) };
        self.connection = connection;
        tracing::error!(table = %relation, task = task.name(), "{}", error.chain());
        self.record(relation, task, 0.0, &error.chain(), true, false).await
    }

    async fn task(&mut self, relation: &Relation, task: Task, args: &PolicyArgs, dry_run: bool) -> Result<bool> {
        let began = Instant::now();
        let labels = [("table", label_value(relation)), ("task", task.name().to_owned())];
        ::metrics::counter!(metrics::RUNS_TOTAL, &labels).increment(1);
        // Initialise the counter, because `rate()` misses the event that creates a series.
        ::metrics::counter!(metrics::FAILURES_TOTAL, &labels).increment(0);
        let catalog = Arc::clone(&self.catalog);
        let (locations, cache) = (Arc::clone(&self.locations), Arc::clone(&self.cache));
        let mut work = Work::begin(relation, self.settings, catalog, locations, cache, dry_run);
        let job = Job::begin(&mut self.connection).await?;
        (work.job, work.recounts) = (Some(job), args.recount);
        let before = work.requests();
        let mut outcome = perform(&mut self.connection, &mut work, task, args).await;
        if outcome.is_err() && matches!(db::is_registered(&mut self.connection, relation, None).await, Ok(false)) {
            outcome = Ok(Outcome::nothing("skipped because the table has been dropped or untiered"));
        }
        let requests = work.requests() - before;
        if let (Some(seen), false) = (work.measured.take(), dry_run) {
            state::record(&mut self.connection, &work, seen, args).await?;
        }
        let seconds = began.elapsed().as_secs_f64();
        ::metrics::histogram!(metrics::TASK_SECONDS, &labels).record(seconds);
        ::metrics::counter!(metrics::REQUESTS_TOTAL, &labels).increment(requests);
        let (text, failed) = match &outcome {
            Ok(outcome) => {
                for (name, count) in &outcome.counts {
                    ::metrics::counter!(*name, &labels).increment(*count);
                }
                if !dry_run {
                    tracing::info!(table = %relation, task = task.name(), seconds, requests, "{}", outcome.text);
                }
                (outcome.text.clone(), false)
            }
            Err(error) if args.is_automatic && error.is_table_in_use() => {
                ("postponed because the table is in use".to_owned(), false)
            }
            Err(error) => {
                ::metrics::counter!(metrics::FAILURES_TOTAL, &labels).increment(1);
                tracing::error!(table = %relation, task = task.name(), seconds, "{}", error.chain());
                (error.chain(), true)
            }
        };
        if dry_run {
            output::line(format_args!("{relation}: {}: {text}", task.name()));
        } else {
            self.record(relation, task, seconds, &text, failed, outcome.is_ok()).await?;
        }
        job.end(&mut self.connection).await?;
        Ok(outcome.is_ok())
    }

    /// A postponed run has neither failed nor succeeded.
    pub async fn record(
        &mut self,
        relation: &Relation,
        task: Task,
        seconds: f64,
        text: &str,
        failed: bool,
        succeeded: bool,
    ) -> Result<()> {
        sqlx::query(RECORD)
            .bind(&relation.schema)
            .bind(&relation.table)
            .bind(task.name())
            .bind(seconds)
            .bind(text)
            .bind(failed)
            .bind(succeeded)
            .execute(&mut self.connection)
            .await
            .during(format!("recording the run over {relation}"))?;
        Ok(())
    }
}

/// Loads the table. Except in a dry run, it fails unless this database owns the table's files.
pub async fn load_owned(connection: &mut PgConnection, work: &Work<'_>) -> Result<Loaded> {
    let mut head = work.load().await?;
    let token = |head: &Loaded| head.metadata.properties().get("coldfront.owner").cloned();
    while !work.dry_run
        && let Err(refusal) = db::require_owner(connection, work.relation, token(&head).as_ref()).await
    {
        // The database forgets a token when it writes the next one, which it may have done since the table was loaded.
        // A REST catalog shows that token only when the commit has been published.
        db::await_commit(connection, work.relation).await?;
        let before = std::mem::replace(&mut head, work.load().await?);
        if token(&before) == token(&head) {
            return Err(refusal);
        }
    }
    Ok(head)
}

async fn perform(connection: &mut PgConnection, work: &mut Work<'_>, task: Task, args: &PolicyArgs) -> Result<Outcome> {
    let head = load_owned(connection, work).await?;
    let policy = Policy::new(args, &work.relation.configured, &head.metadata)?;
    match task {
        Task::Compact => {
            let outcome = compact::run(work, &policy, head).await?;
            // Before each commit, the engine has indexed the new files only for stored keys that it has recently read.
            if outcome.counts.iter().any(|(name, count)| *name == metrics::FILES_WRITTEN_TOTAL && *count > 0) {
                let mut patience = Patience::new(args.is_automatic);
                Indexes::of(&work.relation.schema, &work.relation.table).complete(connection, &mut patience).await;
            }
            Ok(outcome)
        }
        Task::RewriteManifests => manifests::run(work, &policy, head).await,
        Task::Offload => offload::run(connection, work, head, args.is_automatic).await,
        _ if args.is_automatic && !history::is_managed(&head.metadata) => {
            Ok(Outcome::nothing("skipped because automatic expiry is not enabled for the table"))
        }
        Task::Expire | Task::Metadata | Task::Orphans => remove(connection, work, task, &policy, head).await,
    }
}

/// Performs one of the tasks that remove files.
async fn remove(
    connection: &mut PgConnection,
    work: &mut Work<'_>,
    task: Task,
    policy: &Policy,
    head: Loaded,
) -> Result<Outcome> {
    let is_too_early = clones::check(connection, work).await?;
    if let Some(doubt) = clones::doubt_of_origin(connection, work).await? {
        return Ok(Outcome::nothing(format!("postponed because {doubt}")));
    }
    match task {
        Task::Expire => expire::run(work, policy, head).await,
        _ if is_too_early => Ok(Outcome::nothing("postponed until the server has run for coldfront.mark_interval")),
        Task::Metadata => old_metadata::run(work, policy, head).await.or_else(skip_unlisted),
        _ => orphans::run(work, policy, head).await.or_else(skip_unlisted),
    }
}

/// Older releases of Lakekeeper sign no listing, so a task that needs one would fail on every pass.
fn skip_unlisted(error: Error) -> Result<Outcome> {
    match &error {
        Error::Lake(LakeError::Store { action: "list", error, .. })
            if store::classify(error) == ErrorKind::Unsigned =>
        {
            Ok(Outcome::nothing(format!("skipped because the files cannot be listed: {}", store::reason(error))))
        }
        _ => Err(error),
    }
}
