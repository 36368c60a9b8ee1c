//! `erase` removes the rows that were deleted from a table before it began from every place that the server controls.
//!
//! All reasons to refuse are looked for before anything is changed. Each step works from the current state alone, so a
//! second run completes one that was interrupted at any point. No step removes a file that the current state needs.

mod checks;
mod columns;
mod files;
mod heaps;
mod published;
mod record;
mod snapshots;
mod waits;

use std::collections::HashSet;
use std::process::ExitCode;
use std::sync::Arc;

use coldfront_core::frame::Failure;
use coldfront_core::sqlstate;
use coldfront_lake::metadata::Loaded;
use coldfront_program::indexes::{Indexes, Patience};
use coldfront_program::output;
use sqlx::PgConnection;
use sqlx::postgres::PgDatabaseError;

use crate::claim::Job;
use crate::cli::{Erase, PolicyArgs, Task};
use crate::db::{During, Relation};
use crate::error::{Error, Result};
use crate::orphans::Referenced;
use crate::policy::Policy;
use crate::run::Session;
use crate::settings::Settings;
use crate::work::Work;
pub use record::follow_up;

/// An erasure that succeeds has expired all snapshots, so it ends what [`report`] or the task `expire` has recorded.
const FORGET_FAILURE: &str =
    "DELETE FROM coldfront.maintenance_run WHERE schema_name = $1 AND table_name = $2 AND task = 'expire' AND failed";

/// One of the Iceberg tables of an erasure.
struct Target<'a> {
    work: Work<'a>,
    /// The relation's name as SQL needs it.
    name: String,
    /// The data files with deleted rows or dropped columns, and the delete files, which no later snapshot may have.
    doomed: HashSet<String>,
    /// The files of the states that are given up. No writer can be about to commit one of them.
    former: Referenced,
    /// Whether files of this name may belong to a commit that no lock or wait of this server covers.
    may_be_foreign: fn(&str) -> bool,
}

impl Target<'_> {
    /// Rewrites exactly the files with deletes, and keeps nothing for its age.
    fn policy(&self, head: &Loaded) -> Result<Policy> {
        let args = PolicyArgs {
            small_file_bytes: Some(0),
            delete_files: Some(1),
            older_than_hours: Some(0.0),
            orphan_age_hours: Some(0.0),
            i_know: true,
            ..PolicyArgs::default()
        };
        // An erasure has purged the copies that a restore recorded.
        Ok(Policy {
            keeps_unmarked_files: false,
            // It rewrites only the files that have erased rows.
            unsorted_up_to: None,
            ..Policy::new(&args, &self.work.relation.configured, &head.metadata)?
        })
    }
}

pub async fn run(args: &Erase, settings: &Settings) -> ExitCode {
    let (mut name, mut notes) = (args.table.clone(), Vec::new());
    let error = erase(args, settings, &mut name, &mut notes).await.err();
    if args.json {
        output::line(serde_json::json!({"notes": notes, "error": error.as_ref().map(|error| failure(error, &name))}));
    } else {
        notes.iter().for_each(output::line);
        error.iter().for_each(|error| tracing::error!(table = name, "{}", error.chain()));
    }
    error.map_or(ExitCode::SUCCESS, |error| ExitCode::from(error.exit_code()))
}

async fn erase(args: &Erase, settings: &Settings, name: &mut String, notes: &mut Vec<String>) -> Result<()> {
    let mut session = Session::open(settings).await?;
    let table;
    (table, *name) = resolve(&mut session.connection, &args.table).await?;
    if !args.dry_run {
        waits::hold_off_archiver(&mut session.connection, table, settings).await?;
    }
    let relations = relations(&mut session, table).await?;
    let mut targets = targets(&mut session, &relations, args).await?;
    if !args.dry_run {
        let job = Job::begin(&mut session.connection).await?;
        for target in &mut targets {
            waits::lock_table(&mut session.connection, target.work.relation, settings).await?;
            target.work.job = Some(job);
        }
        // A deletion that is in progress is included, and a transaction that would stop the erasure later does so now.
        waits::for_older_transactions(&mut session.connection, settings, false).await?;
    }
    let mut plans = Vec::new();
    for target in &mut targets {
        let plan = checks::plan(&mut session.connection, target).await;
        plans.push(if args.dry_run { plan? } else { report(&mut session, target, plan).await? });
    }
    let connection = &mut session.connection;
    heaps::require_space(connection, table).await?;
    if args.dry_run {
        notes.extend(plans.iter().flat_map(checks::Plan::notes));
        notes.push(heaps::plan(connection, table).await?);
        notes.extend(limits(connection, table).await?);
        return Ok(());
    }
    for target in &targets {
        files::require_sole_owner(connection, target).await?;
    }
    for target in &targets {
        record::begin(connection, table, target).await?;
    }
    heaps::delete_derived_rows(connection, table).await?;
    for target in &mut targets {
        let erased = erase_from_lake(&mut session.connection, target, notes).await;
        report(&mut session, target, erased).await?;
    }
    let connection = &mut session.connection;
    // The state of a publication has the bounds of its files, and is among the heaps. A location that fails stops no other step.
    let published = published::purge(connection, table, settings).await;
    heaps::rewrite(connection, table, &targets, settings).await?;
    files::empty_caches(connection, name, &targets).await?;
    record::finish(connection).await?;
    let mut patience = Patience::new(false);
    for target in &targets {
        Indexes { table: target.name.clone(), with_keys: false }.complete(connection, &mut patience).await;
    }
    notes.extend(limits(connection, table).await?);
    published?;
    notes.push(format!("the deleted rows of {name} are erased"));
    Ok(())
}

async fn erase_from_lake(
    connection: &mut PgConnection,
    target: &mut Target<'_>,
    notes: &mut Vec<String>,
) -> Result<()> {
    let before = record::offloaded_objects(target).await?;
    snapshots::apply_deletes(connection, target).await?;
    let (after, given_up) = snapshots::keep_only_current(connection, target).await?;
    notes.push(given_up);
    files::remove_unreferenced(connection, target, &after).await?;
    notes.extend(checks::centroids(target, &after));
    let left = Vec::from_iter(&before - &record::offloaded_objects(target).await?);
    if !left.is_empty() {
        let (name, urls) = (&target.name, left.join("\n"));
        notes.push(format!("these objects keep earlier rows of {name} until expire-bucket removes them:\n{urls}"));
    }
    let relation = target.work.relation;
    let forget = sqlx::query(FORGET_FAILURE).bind(&relation.schema).bind(&relation.table);
    forget.execute(connection).await.during(format!("recording the erasure of {relation}"))?;
    Ok(())
}

async fn limits(connection: &mut PgConnection, table: i64) -> Result<Vec<String>> {
    let query = sqlx::query_scalar("SELECT coldfront._erasure_limits($1::bigint::oid)").bind(table);
    Ok(query.fetch_all(connection).await.during("describing the erasure")?)
}

/// Records a failed check for `coldfront.check()`. It counts as a failure of the task `expire`, which an erasure includes.
async fn report<T>(session: &mut Session<'_>, target: &Target<'_>, outcome: Result<T>) -> Result<T> {
    if let Some(error) = outcome.as_ref().err().filter(|error| error.is_failed_check()) {
        let text = format!("during an erasure, {}", error.chain());
        session.record(target.work.relation, Task::Expire, 0.0, &text, true, false).await?;
    }
    outcome
}

/// Returns the OID and the qualified name of a table. Unlike a cast, the input function accepts an OID too.
async fn resolve(connection: &mut PgConnection, table: &str) -> Result<(i64, String)> {
    let find = async {
        sqlx::query("RESET search_path").execute(&mut *connection).await?;
        let oid: i64 =
            sqlx::query_scalar("SELECT pg_catalog.regclassin($1::pg_catalog.cstring)::pg_catalog.oid::bigint")
                .bind(table)
                .fetch_one(&mut *connection)
                .await?;
        // This session is a superuser's, and goes on to run statements on objects that other roles control.
        sqlx::query("SET search_path = pg_catalog, pg_temp").execute(&mut *connection).await?;
        sqlx::query_as("SELECT $1::bigint, $1::bigint::oid::regclass::text").bind(oid).fetch_one(&mut *connection).await
    };
    Ok(find.await.during(format!("looking for {table}"))?)
}

/// Returns the relations with Iceberg tables that the erasure of a table covers, each with its quoted name.
async fn relations(session: &mut Session<'_>, table: i64) -> Result<Vec<(Relation, String)>> {
    let check = sqlx::query("SELECT coldfront._check_erasable($1::bigint::oid)").bind(table);
    check.execute(&mut session.connection).await.during("checking the table")?;
    let query = "SELECT iceberg_table, format('%I.%I', schema_name, table_name) FROM coldfront._erased_entries($1::bigint::oid)";
    let entries = sqlx::query_as::<_, (String, String)>(query).bind(table).fetch_all(&mut session.connection).await;
    let (entries, all) = (entries.during("looking for the table's parts")?, session.relations().await?);
    let find = |(reference, name): (String, String)| match all.iter().find(|relation| relation.reference == reference) {
        Some(relation) => Ok((relation.clone(), name)),
        None => Err(Error::Refused(format!("{name} was dropped concurrently"))),
    };
    entries.into_iter().map(find).collect()
}

async fn targets<'a>(
    session: &mut Session<'a>,
    relations: &'a [(Relation, String)],
    args: &Erase,
) -> Result<Vec<Target<'a>>> {
    let query = sqlx::query_scalar("SELECT EXISTS (SELECT FROM pg_publication WHERE pubname = 'coldfront_claims')");
    let is_in_mesh: bool = query.fetch_one(&mut session.connection).await.during("looking for a mesh")?;
    let may_be_foreign: fn(&str) -> bool = match (args.no_other_writers, is_in_mesh) {
        (true, _) => |_| false,
        (false, true) => |url| !url.ends_with(".metadata.json"),
        (false, false) => |url| !files::has_own_name(url),
    };
    let targets = relations.iter().map(|(relation, name)| {
        let (catalog, locations) = (Arc::clone(&session.catalog), Arc::clone(&session.locations));
        // A dry run makes all checks of a real one, including that of ownership.
        let work = Work::begin(relation, session.settings, catalog, locations, Arc::clone(&session.cache), false);
        Target { work, name: name.clone(), doomed: HashSet::new(), former: Referenced::default(), may_be_foreign }
    });
    Ok(targets.collect())
}

fn refusal(problem: String, hint: impl Into<String>) -> Error {
    Error::Stated { sqlstate: sqlstate::NOT_IN_PREREQUISITE_STATE, problem, hint: hint.into() }
}

/// Describes an error for the procedure, which raises it.
fn failure(error: &Error, table: &str) -> Failure {
    let of_server = match error {
        Error::Database(error) => {
            error.cause().as_database_error().and_then(|it| it.try_downcast_ref::<PgDatabaseError>())
        }
        _ => None,
    };
    let repeat = "Remove the cause, and repeat the call.";
    let (sqlstate, problem, detail, hint) = match (error, of_server) {
        (Error::Stated { sqlstate, problem, hint }, _) => (*sqlstate, problem.clone(), None, hint.as_str()),
        (_, Some(error)) => (error.code(), error.message().to_owned(), error.detail(), error.hint().unwrap_or(repeat)),
        (Error::Refused(_) | Error::Lake(coldfront_lake::LakeError::Refused(_)), _) => {
            (sqlstate::NOT_IN_PREREQUISITE_STATE, error.chain(), None, repeat)
        }
        _ => (sqlstate::SYSTEM_ERROR, error.chain(), None, repeat),
    };
    let problem = problem.trim_start_matches("coldfront: ");
    Failure {
        sqlstate: sqlstate.to_owned(),
        message: format!("coldfront: could not erase the deleted rows of {table}: {problem}"),
        detail: detail.map(str::to_owned),
        hint: Some(hint.to_owned()),
    }
}
