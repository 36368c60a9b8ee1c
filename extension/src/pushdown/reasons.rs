//! Collects why queries were not pushed down, so that EXPLAIN can print the reason at the foreign scan that runs instead.
//!
//! A pass over a statement returns its [`Reasons`]. The foreign scan is planned later, in a callback to which PostgreSQL
//! passes no argument of ours, so a copy of them is in a thread-local variable while the planner runs.

use std::{cell::RefCell, marker::PhantomData};

use pgrx::{PgMemoryContexts, pg_guard, pg_sys};

use crate::pg::{
    catalog, node,
    tree::{Tree, Walk},
};

thread_local! {
    /// This owns its strings, because an error in the planner leaves it filled after the planner's memory is gone.
    static CURRENT: RefCell<Vec<(pg_sys::Oid, String)>> = const { RefCell::new(Vec::new()) };
}

/// Two lists of the same length. They are in the planner's memory, because a long jump would skip a destructor.
#[repr(C)]
#[derive(Clone, Copy, Default)]
pub struct Reasons<'a> {
    foreign_tables: *mut pg_sys::List,
    texts: *mut pg_sys::List,
    memory: PhantomData<&'a ()>,
}

impl<'a> Reasons<'a> {
    pub fn is_empty(&self) -> bool {
        self.foreign_tables.is_null()
    }

    /// Records a reason for each foreign table in a query. The first reason for a table is that of the outermost query.
    pub fn record(&mut self, query: Tree<'a, pg_sys::Query>, why: &str) {
        // SAFETY: each list gets elements of its own kind, in the memory that the handle of the query covers.
        unsafe {
            let text = pg_sys::makeString(PgMemoryContexts::CurrentMemoryContext.pstrdup(why));
            query.for_each_query(|inner| {
                for entry in inner.rtable() {
                    if entry.rtekind() == pg_sys::RTEKind::RTE_RELATION && entry.relkind() == b'f' {
                        self.foreign_tables = pg_sys::lappend_oid(self.foreign_tables, entry.relid());
                        self.texts = pg_sys::lappend(self.texts, text.cast());
                    }
                }
            });
        }
    }

    /// Lets [`reason_not_pushed_down`] find the reasons while `plan` runs, which may leave by a long jump.
    pub fn while_planning(self, plan: impl FnOnce() -> *mut pg_sys::PlannedStmt) -> *mut pg_sys::PlannedStmt {
        CURRENT.take();
        if !self.is_empty() {
            make_current(self);
        }
        let planned = plan();
        CURRENT.take();
        planned
    }
}

#[pg_guard]
extern "C-unwind" fn make_current(reasons: Reasons) {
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
