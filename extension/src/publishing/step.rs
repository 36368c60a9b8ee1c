//! Performs one step for all tables of a location, in one snapshot.

use std::{
    collections::{BTreeMap, HashMap},
    time::{Duration, Instant},
};

use coldfront_core::sqlstate;
use pgrx::{
    JsonB, Spi,
    pg_sys::{self, Oid},
};
use roaring::RoaringTreemap;
use serde_json::json;

use super::{
    candidates,
    location::Location,
    output::Clock,
    state::{self, Job},
    table::{self, Context},
};
use crate::{
    catalog::{real_tables::is_real_table, table::Table},
    error::{Error, OrRaise, Result},
    pg::{
        catalog,
        handles::{OpenRel, RegisteredSnapshot, Rel},
        inval, locks,
        memory::in_temporary_context,
        subxact, syscache, xact,
    },
};

/// A longer snapshot would hold back VACUUM, cutovers and DDL.
const STEP_TIME: Duration = Duration::from_secs(4);
/// Each table that readers have gets this much even after that time, so that a first export does not delay its changes. So
/// does one of the others, because the former may use up every step.
const LEAST_TIME: Duration = Duration::from_millis(500);
const LOCK_NOT_AVAILABLE: &str = "55P03";
const BUSY_HINT: &str = "The refresh continues when its transaction has ended.";
/// These errors are no fault of the table. For example, REINDEX has locked the index of its TOAST table, or its cutoff has been
/// lowered since the snapshot.
const CONFLICTS: [&str; 3] = [LOCK_NOT_AVAILABLE, sqlstate::SERIALIZATION_FAILURE, "40P01"];

/// Returns the time of the snapshot. A table that fails has its error recorded, and keeps its state.
///
/// # Errors
/// 55P03 if a statement has locked or replaced one of the tables. The step never waits for it, because holding the other
/// tables meanwhile could deadlock a migration.
pub fn run(url: &str) -> Result<pg_sys::TimestampTz> {
    let (location, position) = (Location::new(url)?, xact::flush_wal());
    // A rewrite between the snapshot and the lock would show an empty table.
    let mut trees = BTreeMap::new();
    let mut left_out = Vec::new();
    for job in state::jobs(url) {
        match lock_tree(job.relation.into()) {
            Some(tree) => drop(trees.insert(job.relation, tree)),
            None => left_out.push(give_way(&job).map(|()| job.id)?),
        }
    }
    let (time, snapshot) = (xact::now(), RegisteredSnapshot::latest());
    // A cutoff that is read from now on is high enough for the snapshot.
    inval::accept();
    let mut jobs = state::jobs(url);
    jobs.retain(|job| !left_out.contains(&job.id));
    if let Some(job) = jobs.iter().find(|job| trees.get(&job.relation) != Some(&tree_of(job.relation.into()))) {
        return Err(busy(job.relation.into()));
    }
    let opened: HashMap<_, _> = jobs
        .iter()
        .flat_map(|job| &trees[&job.relation])
        .map(|oid| (*oid, OpenRel::open(*oid, pg_sys::NoLock)))
        .collect();
    let context = Context { location: &location, snapshot: snapshot.get(), position };
    let pages = candidate_pages(&jobs, &opened, &context);
    let deadline = Instant::now() + STEP_TIME;
    let is_unfinished = |job: &&Job| !job.is_visible && (job.is_building || job.state.is_none());
    let favored = jobs.iter().find(is_unfinished).map(|job| job.id);
    // The comparison of one table can take longer than a step, and the others must still catch up with their writers.
    let is_behind = |job: &&Job| job.is_visible && job.is_building;
    let share = LEAST_TIME.max(STEP_TIME / jobs.iter().filter(is_behind).count().max(1) as u32);
    for (job, pages) in jobs.iter().zip(pages) {
        let least = if is_behind(&job) { share } else { LEAST_TIME };
        let has_least_time = job.is_visible || favored == Some(job.id);
        let clock = Clock(if has_least_time { deadline.max(Instant::now() + least) } else { deadline });
        let export = || {
            let (root, tree) = (opened[&job.relation.into()].get(), &trees[&job.relation]);
            let leaves = leaves(root, tree.iter().map(|oid| opened[oid].get())).or_raise();
            let outcome = table::export(&context, job, (root, &leaves), pages, clock).or_raise();
            Spi::run_with_args("SELECT coldfront._end_export($1, $2)", &[job.id.into(), JsonB(json!(outcome)).into()])
        };
        // SAFETY: only the tables of the state keep anything of this work.
        match unsafe { in_temporary_context(|| subxact::attempt_with_report(export)) } {
            Ok(recorded) => recorded.expect("the query is valid"),
            Err(failure) if CONFLICTS.contains(&&*failure.sqlstate) => give_way(job)?,
            Err(failure) => fail(job, &failure.sqlstate, &failure.message, failure.hint.as_deref()),
        }
    }
    Ok(time)
}

fn fail(job: &Job, sqlstate: &str, message: &str, hint: Option<&str>) {
    let arguments = [job.id.into(), sqlstate.into(), message.into(), hint.into()];
    Spi::run_with_args("SELECT coldfront._fail_export($1, $2, $3, $4)", &arguments).expect("the query is valid");
}

/// Handles a table that another statement has locked. An error ends the whole step.
fn give_way(job: &Job) -> Result<()> {
    if !job.fails_if_locked {
        return Err(busy(job.relation.into()));
    }
    fail(job, LOCK_NOT_AVAILABLE, "another statement has locked it", Some(BUSY_HINT));
    Ok(())
}

/// Returns a table and its descendants, except for the temporary ones.
fn tree_of(root: Oid) -> Vec<Oid> {
    // The table may have been dropped before it was locked.
    let mut all = syscache::class(root).map(|_| catalog::with_descendants(root, pg_sys::NoLock)).unwrap_or_default();
    all.retain(|oid| {
        syscache::class(*oid).is_some_and(|class| class.relpersistence as u8 != pg_sys::RELPERSISTENCE_TEMP)
    });
    all
}

fn lock_tree(root: Oid) -> Option<Vec<Oid>> {
    let lock = |relation: Oid| locks::try_relation_to_read(relation).then_some(());
    lock(root)?;
    let tree = tree_of(root);
    for relation in &tree {
        lock(*relation)?;
        let parts = is_real_table(*relation).then(|| Table::find(*relation)).flatten();
        parts.iter().flat_map(|table| [table.foreign_table, table.delta]).flatten().try_for_each(lock)?;
    }
    Some(tree)
}

fn busy(table: Oid) -> Error {
    let message = format!("coldfront: another statement has locked {}", catalog::qualified_name(table));
    Error::refused(LOCK_NOT_AVAILABLE, message, BUSY_HINT)
}

/// Returns the relations of a tree that store rows, or an error if one of them cannot be compared.
pub fn leaves<'a>(root: Rel<'_>, tree: impl Iterator<Item = Rel<'a>>) -> Result<Vec<Rel<'a>>> {
    let mut leaves = Vec::new();
    for relation in tree {
        let class = relation.class();
        let problem = match class.relkind as u8 {
            pg_sys::RELKIND_PARTITIONED_TABLE => continue,
            pg_sys::RELKIND_MATVIEW if !class.relispopulated => "has not been populated",
            pg_sys::RELKIND_RELATION | pg_sys::RELKIND_MATVIEW
                if class.relam == pg_sys::HEAP_TABLE_AM_OID || is_real_table(relation.oid()) =>
            {
                leaves.push(relation);
                continue;
            }
            _ => "is neither a heap table, a tiered table nor a writable Iceberg table",
        };
        let [root, name] = [root.oid(), relation.oid()].map(catalog::qualified_name);
        let message =
            format!("coldfront: cannot publish {root}, because {} {problem}", if root == name { "it" } else { &name });
        let hint = "Publish the tables that store its rows, or a materialized view of it.";
        return Err(Error::refused(sqlstate::FEATURE_NOT_SUPPORTED, message, hint));
    }
    Ok(leaves)
}

/// Returns for each job the pages that may have changed in those of its heaps that can be compared. The WAL is read only once.
fn candidate_pages(
    jobs: &[Job],
    opened: &HashMap<Oid, OpenRel>,
    context: &Context<'_>,
) -> Vec<HashMap<Oid, RoaringTreemap>> {
    let (xmax, mut owners, mut heaps) =
        (xact::widened(context.snapshot.xmax()).cast_unsigned(), Vec::new(), Vec::new());
    for (at, job) in jobs.iter().enumerate() {
        for leaf in job.state.iter().flat_map(|state| &state.leaves) {
            let table = opened.get(&leaf.relation.into()).map(OpenRel::get);
            if let Some(table) = table.filter(|table| leaf.heap.continues(*table, context.position, xmax)) {
                owners.push((at, table.oid()));
                heaps.push((table, &leaf.heap));
            }
        }
    }
    let mut all = vec![HashMap::new(); jobs.len()];
    for ((at, relation), pages) in owners.into_iter().zip(candidates::find(&heaps)) {
        all[at].insert(relation, pages);
    }
    all
}
