//! The foreign data wrapper `coldfront`: the access path to cold tables.
//!
//! Planning asks the engine only for the size of a table. Data files are not accessed until a scan returns its first
//! row or a write sends its first batch.

pub mod analyze;
mod archived_rows;
pub mod estimate;
mod modify;
mod modify_plan;
mod nested;
mod outputs;
mod parallel_path;
mod paths;
mod rel_state;
mod scan;
mod upper;

use pgrx::{PgBox, pg_guard, pg_sys};

use crate::error::Error;
use scan::callbacks;

pub use estimate::QUERY_COST;
pub use nested::Nested;
pub use outputs::{all_columns, select_list};
pub use scan::{
    callbacks::{current_stats, explain_engine_work, find_whole_files, join_side},
    join_keys::{JoinSide, collect_join_keys},
};

/// Reports that INSERT, UPDATE and DELETE are all supported.
#[pg_guard]
unsafe extern "C-unwind" fn updatable(_relation: pg_sys::Relation) -> i32 {
    1 << pg_sys::CmdType::CMD_INSERT | 1 << pg_sys::CmdType::CMD_UPDATE | 1 << pg_sys::CmdType::CMD_DELETE
}

/// Returns the wrapper's callbacks.
pub fn routine() -> PgBox<pg_sys::FdwRoutine, pgrx::AllocatedByRust> {
    // SAFETY: the node is zeroed by its allocation, and every callback has the signature its field asks for.
    let mut routine = unsafe { PgBox::<pg_sys::FdwRoutine>::alloc_node(pg_sys::NodeTag::T_FdwRoutine) };
    routine.GetForeignRelSize = Some(paths::rel_size);
    routine.GetForeignPaths = Some(paths::paths);
    routine.GetForeignPlan = Some(paths::plan);
    routine.GetForeignUpperPaths = Some(upper::upper_paths);
    routine.BeginForeignScan = Some(callbacks::begin);
    routine.IterateForeignScan = Some(callbacks::iterate);
    routine.ReScanForeignScan = Some(callbacks::rescan);
    routine.EndForeignScan = Some(callbacks::end);
    routine.IsForeignScanParallelSafe = Some(parallel_path::is_considered);
    routine.EstimateDSMForeignScan = Some(scan::parallel::estimate);
    routine.InitializeDSMForeignScan = Some(scan::parallel::initialize);
    routine.ReInitializeDSMForeignScan = Some(scan::parallel::initialize);
    routine.InitializeWorkerForeignScan = Some(scan::parallel::attach);
    routine.AddForeignUpdateTargets = Some(modify_plan::add_update_targets);
    routine.PlanForeignModify = Some(modify_plan::plan);
    routine.BeginForeignModify = Some(modify::begin);
    routine.ExecForeignInsert = Some(modify::change);
    routine.ExecForeignUpdate = Some(modify::change);
    routine.ExecForeignDelete = Some(modify::change);
    routine.EndForeignModify = Some(modify::end);
    routine.BeginForeignInsert = Some(modify::begin_insert);
    routine.EndForeignInsert = Some(modify::end);
    routine.IsForeignRelUpdatable = Some(updatable);
    routine.AnalyzeForeignTable = Some(analyze::analyze);
    routine.ExplainForeignScan = Some(callbacks::explain);
    routine
}

/// Validates the options of a foreign table, a column or a user mapping; `catalog` says which. The options of a user
/// mapping are the credentials, which pg_upgrade restores there.
pub fn check_options(options: &[String], catalog: pg_sys::Oid) -> Result<(), Error> {
    for option in options {
        let name = option.split_once('=').map_or(option.as_str(), |(name, _)| name);
        let is_known = match catalog {
            pg_sys::ForeignTableRelationId => {
                matches!(
                    name,
                    "namespace" | "table_name" | "relation" | "padded" | "write_path" | "time_column" | "cutoff"
                )
            }
            // Tables and dumps of earlier releases may have `widened` and `misplaced`, which have no effect.
            pg_sys::AttributeRelationId => {
                matches!(name, "widened" | "nested" | "misplaced" | "id" | "initial_default")
            }
            pg_sys::UserMappingRelationId => matches!(name, "storage" | "catalog" | "properties"),
            _ => false,
        };
        if !is_known {
            return Err(Error::refused(
                "HV00D",
                format!("coldfront: invalid option \"{name}\""),
                "Create Iceberg tables with coldfront.create_iceberg_table().",
            ));
        }
    }
    Ok(())
}
