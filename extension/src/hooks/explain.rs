//! The hook through which EXPLAIN shows the tier of PostgreSQL's own scans. ColdFront's scans have callbacks for that.

use pgrx::{
    pg_guard,
    pg_sys::{self, NodeTag as Tag},
};

use crate::{
    catalog::{real_tables::is_real_table, table::Table},
    pg::{
        compat::explain::{ExplainNodeHook, install_explain_node_hook},
        partition,
    },
    scan::explain::{Explain, Tier},
};

static mut PREVIOUS: Option<ExplainNodeHook> = None;

unsafe extern "C-unwind" fn explain_node(
    node: *mut pg_sys::PlanState,
    ancestors: *mut pg_sys::List,
    relationship: *const std::ffi::c_char,
    plan_name: *const std::ffi::c_char,
    state: *mut pg_sys::ExplainState,
) {
    // SAFETY: PostgreSQL passes valid arguments to the hook, and they are passed on unchanged.
    unsafe {
        if let Some(previous) = PREVIOUS {
            previous(node, ancestors, relationship, plan_name, state);
        }
        match (*(*node).plan).type_ {
            Tag::T_SeqScan | Tag::T_IndexScan | Tag::T_IndexOnlyScan | Tag::T_BitmapHeapScan => {
                show_tier(node.cast(), false, state)
            }
            Tag::T_TidScan | Tag::T_TidRangeScan | Tag::T_SampleScan => show_tier(node.cast(), true, state),
            _ => {}
        }
    }
}

/// `reaches_lake` says whether this kind of scan gets the cold rows of a real table from the access method.
#[pg_guard]
unsafe extern "C-unwind" fn show_tier(
    node: *mut pg_sys::ScanState,
    reaches_lake: bool,
    state: *mut pg_sys::ExplainState,
) {
    // SAFETY: an initialized scan of a table has that table open, and the state is the argument of the hook.
    let (relation, out) = unsafe { ((*(*node).ss_currentRelation).rd_id, Explain::new(state)) };
    if !is_real_table(relation) {
        if let Some(table) = table_of_hot_partition(relation) {
            out.standard_scan(Tier::Hot, &table);
        }
    } else if let Some(table) = Table::of(relation) {
        let tier = match (table.keeps_hot_rows(), reaches_lake) {
            (true, true) => Tier::Both,
            (true, false) => Tier::Hot,
            (false, true) => Tier::Cold,
            (false, false) => Tier::Undrained,
        };
        out.standard_scan(tier, &table);
    }
}

/// Returns the table that is tiered by partitions and has this heap table in its hot tier.
fn table_of_hot_partition(relation: pg_sys::Oid) -> Option<Table> {
    // The tiered table is above its hot table, so a partition without a grandparent needs no look at the registry.
    let ancestors = partition::with_ancestors(relation).skip(1);
    ancestors.skip(1).find_map(Table::of).filter(Table::has_hot_table)
}

/// # Safety
/// As for [`super::install`].
pub unsafe fn install() {
    // SAFETY: libraries are being preloaded, so no hook is running.
    unsafe { PREVIOUS = install_explain_node_hook(explain_node) }
}
