//! Refuses a statement or a dump that names a partition and would miss its cold rows.
//!
//! If a table is partitioned by list and then by time, and is tiered by partitions, its list partitions belong to the hot table.
//! The cold rows of all of them are in one cold partition, which only a statement on the whole table reaches. So are
//! those of a range partition that was created below the cutoff, and the old rows that no range covers, which belong to a
//! DEFAULT partition.

use std::{cell::Cell, ffi::c_char, rc::Rc};

use coldfront_core::sqlstate;
use pgrx::{Spi, pg_guard, pg_sys, spi::SpiClient};

use crate::{
    catalog::{installation, real_tables, table::Table},
    ddl::syntax,
    error::{Error, OrRaise},
    pg::{
        catalog, config, inval, own_code, partition, privilege,
        switch::{self, Switch},
        syscache,
        tree::Tree,
        xact,
    },
    table::LakeState,
};

thread_local! {
    /// For each partition, a state of the lake that has none of its rows.
    static ABSENT: inval::Cache<u32, Rc<Cell<Option<LakeState>>>> = const { inval::Cache::new() };
    /// The results of [`cold_partition_of`].
    static COLD_PARTITIONS: inval::Cache<u32, Option<pg_sys::Oid>> = const { inval::Cache::new() };
}

/// An entry without privileges of its own is a partition that the planner has added. The target of an INSERT lacks `inh`,
/// but so does a table without partitions, as after all of them have been archived.
fn names_partition(plan: Tree<pg_sys::PlannedStmt>, entry: &Tree<pg_sys::RangeTblEntry>) -> bool {
    let is_inserted_into = || {
        let access = plan.perm_infos().at(entry.perminfoindex() as usize - 1);
        access.required_perms() & pg_sys::AclMode::from(pg_sys::ACL_INSERT) != 0
            && plan.command_type() != pg_sys::CmdType::CMD_MERGE
    };
    matches!(entry.relkind(), b'r' | b'p')
        && entry.perminfoindex() != 0
        && syscache::class(entry.relid())
            .is_some_and(|class| class.relispartition && (entry.inh() || !(class.relhassubclass || is_inserted_into())))
}

/// A cheap test of whether [`refuse_statement`] has anything to do.
pub fn may_be_named(plan: Tree<pg_sys::PlannedStmt>) -> bool {
    plan.rtable().iter().any(|entry| names_partition(plan, &entry))
}

/// Examines each execution, because a partition can get its first cold row while a plan is cached.
///
/// # Safety
/// `source` is null or a C string.
#[pg_guard]
pub unsafe extern "C-unwind" fn refuse_statement(plan: Tree<pg_sys::PlannedStmt>, source: *const c_char) {
    // SAFETY: the plan is valid. One that a leader has sent to its parallel workers has no length, and has been examined.
    if unsafe { pg_sys::ParallelWorkerNumber >= 0 && (*plan.as_ptr()).stmt_len < 0 } {
        return;
    }
    for entry in plan.rtable().iter().filter(|entry| names_partition(plan, entry)) {
        let Some(cold) = cold_partition_of(entry.relid()) else { continue };
        // SAFETY: the caller vouches for the text.
        if entry.relkind() == b'p' || !wants_heap_rows(entry.relid(), &unsafe { catalog::text(source) }) {
            refuse_branch(entry.relid(), cold);
        }
    }
}

/// COPY of a table has no plan.
pub fn refuse_copy(copy: Tree<pg_sys::CopyStmt>) {
    let table = syntax::resolve(copy.relation().filter(|_| !copy.is_from()));
    if catalog::relation_kind(table) == b'r'
        && let Some(cold) = cold_partition_of(table)
        && !wants_heap_rows(table, "")
        && privilege::may_select_any_column(table)
    {
        refuse_branch(table, cold);
    }
}

/// The archiver, a dump and the checks of a foreign key go through all leaves, including the cold partition. The plan does
/// not show the ONLY with which PostgreSQL names them in those checks.
fn wants_heap_rows(leaf: pg_sys::Oid, source: &str) -> bool {
    let (schema, name) = catalog::schema_and_name(leaf);
    let [schema, name] = [schema, name].map(|part| part.replace('"', "\"\""));
    own_code::is_running()
        || switch::innermost() != Switch::None
        || config::has_dump_settings()
        || source.contains(&format!(" ONLY \"{schema}\".\"{name}\""))
}

/// Returns the cold partition to which some rows within the bounds of a partition would go.
fn cold_partition_of(named: pg_sys::Oid) -> Option<pg_sys::Oid> {
    let is_cold = |tier: &pg_sys::Oid| real_tables::is_real_table(*tier) && Table::is_cold_partition(*tier);
    let look_up = || {
        let parent = partition::parent(named)?;
        let find = |hot| Some((hot, partition::children(partition::parent(hot)?).into_iter().find(is_cold)?));
        let (hot, cold) = find(parent).or_else(|| find(partition::parent(parent)?))?;
        (partition::ListKey::of(parent).is_some() || begins_before(named, hot) == Some(true)).then_some(cold)
    };
    COLD_PARTITIONS.with(|known| known.get(named.to_u32(), || Some(look_up()))).flatten()
}

/// Compares the lower bounds of two range partitions. A DEFAULT one has none. A time column has a signed integer or a UUID.
fn begins_before(named: pg_sys::Oid, hot: pg_sys::Oid) -> Option<bool> {
    // SAFETY: the bounds are used only in this function.
    let [own, cutoff] = [named, hot].map(|table| unsafe { partition::bounds(table) });
    if own?.is_default() {
        return Some(true);
    }
    let lower = Some(own?.lowerdatums()).filter(|bound| bound.first().is_some())?;
    let cutoff = partition::first_value(cutoff?.lowerdatums())?;
    let Some(lower) = partition::first_value(lower) else { return Some(true) };
    let [own, other] = (lower.consttype() == cutoff.consttype()).then(|| [lower, cutoff].map(|it| it.constvalue()))?;
    Some(match cutoff.constlen() {
        4 => (own.value() as i32) < (other.value() as i32),
        8 => (own.value() as i64) < (other.value() as i64),
        // SAFETY: both values point to that many bytes.
        16 => unsafe { *own.cast_mut_ptr::<[u8; 16]>() < *other.cast_mut_ptr::<[u8; 16]>() },
        _ => true,
    })
}

/// The search needs the engine, and takes much longer than a lookup of hot rows, so it is repeated only after a change.
fn refuse_branch(branch: pg_sys::Oid, cold: pg_sys::Oid) {
    let state = || installation::check_version().ok().and_then(|()| LakeState::if_drained(cold).or_raise());
    let before = state();
    let absent = ABSENT.with(|all| all.get(branch.to_u32(), || Some(Rc::default()))).unwrap_or_default();
    if before.is_some() && absent.get() == before {
        return;
    }
    const QUERY: &str = "SELECT coldfront._refuse_reading_branch($1::pg_catalog.regclass)";
    let has_searched = run(|client| client.select(QUERY, None, &[branch.into()])?.first().get_one::<bool>());
    absent.set(before.filter(|_| has_searched == Some(true) && state() == before));
}

/// Examines a dump with rows, once it has locked its tables and asked for the columns of those in `described`.
/// `patterns` has the query for each pattern of its options, and the search path.
pub fn refuse_dump(described: Vec<pg_sys::Oid>, patterns: Vec<(String, String)>) {
    let (queries, paths): (Vec<String>, Vec<String>) = patterns.into_iter().unzip();
    let arguments = [privilege::current_user().into(), described.into(), queries.into(), paths.into()];
    const QUERY: &str = "SELECT coldfront._refuse_dumping_branches($1, $2), coldfront._refuse_excluded_data($2, $3, $4), \
                         coldfront._refuse_archived_patterns($1, $2, $3, $4)";
    run(|client| client.select(QUERY, None, &arguments).map(|_| Some(())));
}

fn run<T>(select: impl FnOnce(&SpiClient<'_>) -> pgrx::spi::Result<Option<T>>) -> Option<T> {
    installation::check_version().ok()?;
    xact::with_snapshot(|| privilege::as_bootstrap_superuser(|| Spi::connect(select)))
        .map_err(|error| Error::value(sqlstate::INTERNAL, format!("coldfront: could not look for cold rows: {error}")))
        .or_raise()
}
