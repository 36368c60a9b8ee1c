//! Offers the planner a path on which parallel workers send the rows of a heap table to the engine.

use std::ptr::null_mut;

use pgrx::{
    pg_guard,
    pg_sys::{self, NodeTag as Tag},
};

use super::{costs, page_copy, sender};
use crate::pg::{
    executor::Methods,
    node,
    tree::{List, Tree},
};

/// Each process connects to the engine, so a few rows are better left to an ordinary Gather.
const CONNECTION_COST: f64 = 20.0;
/// One process sends a million rows of a sequential scan in the time that a few workers take to start and to exit. They are
/// therefore only worth their processor time if they save this many times the cost of starting them.
const SAVED_STARTS_MIN: f64 = 2.0;

static PATH: Methods<pg_sys::CustomPathMethods> = Methods(pg_sys::CustomPathMethods {
    CustomName: sender::NAME.as_ptr(),
    PlanCustomPath: Some(plan),
    ReparameterizeCustomPathByChild: None,
});

/// Returns the table of a path whose plan will be one sequential scan. PostgreSQL removes the Append above a single partition.
fn sequential_table(path: Tree<pg_sys::Path>) -> Option<Tree<pg_sys::RelOptInfo>> {
    // SAFETY: the tag tells the struct, and each path has its relation.
    unsafe {
        match path.tag() {
            Tag::T_AppendPath => {
                let [only] =
                    List::<pg_sys::Path>::new((*path.as_ptr().cast::<pg_sys::AppendPath>()).subpaths).exactly()?;
                sequential_table(only)
            }
            _ => (path.pathtype() == Tag::T_SeqScan).then(|| Tree::new((*path.as_ptr()).parent)),
        }
    }
}

/// Adds the path to the final relation of a subquery for which [`crate::deparse::heap::is_sent`] holds.
#[pg_guard]
pub extern "C-unwind" fn add(root: Tree<pg_sys::PlannerInfo>, rel: Tree<pg_sys::RelOptInfo>) {
    // The planner keeps the paths sorted by their cost.
    let Some((scan, serial)) = rel.partial_pathlist().first().zip(rel.pathlist().first()) else { return };
    let share = sequential_table(scan).and_then(|table| page_copy::share_of_cost(root, table));
    let (root, rel, scan) = (root.as_ptr(), rel.as_ptr(), scan.as_ptr());
    // SAFETY: the new paths have the outputs of the scan below them.
    unsafe {
        let sender = node::make::<pg_sys::CustomPath>();
        (*sender).path = pg_sys::Path {
            type_: Tag::T_CustomPath,
            pathtype: Tag::T_CustomScan,
            parent: rel,
            parallel_aware: true,
            pathkeys: null_mut(),
            rows: 1.0,
            ..*scan
        };
        ((*sender).methods, (*sender).custom_paths) = (&raw const PATH.0, node::list([scan]));
        let mut rows = 1.0;
        let gather =
            pg_sys::create_gather_path(root, rel, sender.cast(), (*scan).pathtarget, null_mut(), &raw mut rows);
        // The costs of the other paths do not include sending, so this one is credited with what the workers take over.
        let saved = costs::of_sending(serial.rows() - (*scan).rows, (*(*(*scan).pathtarget).exprs).length as usize);
        let path = &mut (*gather).path;
        let (saved, margin) = match share {
            Some(share) => {
                let scanning = (*scan).total_cost - (*scan).startup_cost;
                (share * saved + (1.0 - share) * scanning, SAVED_STARTS_MIN * pg_sys::parallel_setup_cost)
            }
            None => (saved, 0.0),
        };
        path.total_cost = (path.total_cost - saved).max(path.startup_cost) + CONNECTION_COST + margin;
        pg_sys::add_path(rel, path);
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn plan(
    _root: *mut pg_sys::PlannerInfo,
    _rel: *mut pg_sys::RelOptInfo,
    _path: *mut pg_sys::CustomPath,
    targets: *mut pg_sys::List,
    _clauses: *mut pg_sys::List,
    children: *mut pg_sys::List,
) -> *mut pg_sys::Plan {
    // SAFETY: the planner passes valid nodes, and has given the child the same outputs as this node.
    unsafe {
        let scan = node::make::<pg_sys::CustomScan>();
        ((*scan).scan.plan.targetlist, (*scan).custom_scan_tlist) = (targets, node::copy(targets));
        (*scan).custom_plans = children;
        (*scan).methods = sender::methods();
        scan.cast()
    }
}
