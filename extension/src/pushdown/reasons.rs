//! Collects why queries were not pushed down, so that EXPLAIN can print the reason at the foreign scan that runs instead.
//!
//! A pass over a statement returns its [`Reasons`]. The foreign scan is planned later, in a callback to which PostgreSQL
//! passes no argument of ours, so a copy of them is in a thread-local variable while the planner runs.

use std::cell::RefCell;

use pgrx::{PgMemoryContexts, pg_guard, pg_sys};

use crate::pg::{catalog, node};

thread_local! {
    /// This owns its strings, because an error in the planner leaves it filled after the planner's memory is gone.
    static CURRENT: RefCell<Vec<(pg_sys::Oid, String)>> = const { RefCell::new(Vec::new()) };
}

/// Two lists of the same length. They are in the planner's memory, because a long jump would skip a destructor.
#[repr(C)]
#[derive(Clone, Copy, Default)]
pub struct Reasons {
    foreign_tables: *mut pg_sys::List,
    texts: *mut pg_sys::List,
}

impl Reasons {
    pub fn is_empty(&self) -> bool {
        self.foreign_tables.is_null()
    }

    /// Records a reason for each foreign table in a query. The first reason for a table is that of the outermost query.
    ///
    /// # Safety
    /// The query is valid, and the current memory context lasts until the statement has been planned.
    pub unsafe fn record(&mut self, query: *mut pg_sys::Query, why: &str) {
        // SAFETY: tags are checked before the casts, and a range table holds entries.
        unsafe {
            let text = pg_sys::makeString(PgMemoryContexts::CurrentMemoryContext.pstrdup(why));
            node::walk(query.cast(), &mut |found, _| {
                let Some(inner) = node::cast::<pg_sys::Query>(found) else { return node::Step::Into };
                for entry in node::members::<pg_sys::RangeTblEntry>((*inner).rtable) {
                    if (*entry).rtekind == pg_sys::RTEKind::RTE_RELATION && (*entry).relkind as u8 == b'f' {
                        self.foreign_tables = pg_sys::lappend_oid(self.foreign_tables, (*entry).relid);
                        self.texts = pg_sys::lappend(self.texts, text.cast());
                    }
                }
                node::Step::Into
            });
        }
    }

    /// Lets [`reason_not_pushed_down`] find the reasons while `plan` runs, which may leave by a long jump.
    ///
    /// # Safety
    /// The memory in which the reasons were recorded still exists.
    pub unsafe fn while_planning(self, plan: impl FnOnce() -> *mut pg_sys::PlannedStmt) -> *mut pg_sys::PlannedStmt {
        CURRENT.take();
        if !self.is_empty() {
            // SAFETY: the lists still exist.
            unsafe { make_current(self) };
        }
        let planned = plan();
        CURRENT.take();
        planned
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn make_current(reasons: Reasons) {
    // SAFETY: `record` has filled the lists with OIDs and with String nodes.
    unsafe {
        let texts = node::members::<pg_sys::String>(reasons.texts).into_iter().map(|text| catalog::text((*text).sval));
        CURRENT.set(node::oids(reasons.foreign_tables).into_iter().zip(texts).collect());
    }
}

/// Returns why the query that reads a cold table was not pushed down in the statement that is being planned.
pub fn reason_not_pushed_down(relation: pg_sys::Oid) -> Option<String> {
    CURRENT.with_borrow(|reasons| reasons.iter().find(|(known, _)| *known == relation).map(|(_, why)| why.clone()))
}
