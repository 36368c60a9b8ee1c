//! COPY FROM into a tiered table. PostgreSQL's COPY code parses the rows, and a single INSERT routes them to their
//! tiers.

use coldfront_core::quote;
use pgrx::pg_sys;

use super::copy;
use crate::{
    error::{Error, OrRaise, Result},
    pg::{catalog, executor, node, privilege},
    tier::Tiered,
};

/// Name of the ephemeral relation from which the INSERT reads the rows.
const ROWS: &str = "coldfront copied rows";

unsafe extern "C-unwind" {
    /// `commands/copy.h`, without the guard of the generated binding: PostgreSQL calls it.
    fn CopyFromErrorCallback(reader: *mut std::ffi::c_void);
}

/// A COPY to be run.
pub struct CopyRows {
    statement: *mut pg_sys::CopyStmt,
    tiered: Tiered,
    /// The user that the INSERT runs as. The caller's privileges have already been checked.
    user: pg_sys::Oid,
}

impl CopyRows {
    /// Takes over a COPY FROM whose privileges have been checked.
    ///
    /// # Safety
    /// `statement` is a CopyStmt that copies into the view.
    pub unsafe fn new(statement: *mut pg_sys::CopyStmt, tiered: Tiered) -> Result<Self> {
        // SAFETY: `statement` is a CopyStmt, whose options are DefElems.
        unsafe {
            let user = copy::user_for_insert(statement, tiered.view).unwrap_or_else(privilege::current_user);
            for option in node::members::<pg_sys::DefElem>((*statement).options) {
                let name = catalog::text((*option).defname);
                if matches!(name.as_str(), "freeze" | "on_error" | "log_verbosity" | "reject_limit") {
                    return Err(tiered.refused(
                        &format!("the COPY option {} is not supported", name.to_uppercase()),
                        "Omit the option, or copy into a temporary table first.",
                    ));
                }
            }
            Ok(Self { statement, tiered, user })
        }
    }

    /// Runs the COPY and returns the number of rows.
    pub fn run(&self, query_string: *const std::ffi::c_char) -> u64 {
        // SAFETY: the relation stays open and locked throughout, and allocations belong to the statement's memory
        // context.
        unsafe {
            let hot = pg_sys::table_open(self.tiered.hot.relation, pg_sys::RowExclusiveLock as i32);
            let store = pg_sys::tuplestore_begin_heap(false, false, pg_sys::work_mem);
            self.read(hot, store, query_string).or_raise();
            let rows = privilege::as_user(self.user, || self.insert(hot, store));
            pg_sys::tuplestore_end(store);
            pg_sys::table_close(hot, pg_sys::NoLock as i32);
            rows
        }
    }

    /// Returns the name in the view and the name in the hot table of each column that is not generated.
    unsafe fn columns(&self, hot: pg_sys::Relation) -> Vec<(String, String)> {
        // SAFETY: the relation is open.
        unsafe {
            let shown = catalog::column_names(self.tiered.view);
            shown
                .into_iter()
                .zip(&self.tiered.hot.attributes)
                .filter_map(|(view, attribute)| {
                    let column = crate::pg::compat::attribute((*hot).rd_att, i32::from(*attribute) - 1);
                    ((*column).attgenerated == 0).then(|| (view, catalog::text((*column).attname.data.as_ptr())))
                })
                .collect()
        }
    }

    /// Returns a copy of the hot table's descriptor that has the view's name, for error messages.
    unsafe fn with_view_name(&self, hot: pg_sys::Relation) -> pg_sys::Relation {
        // SAFETY: these are shallow copies of the relcache entry and its pg_class row, whose pointers are valid while
        // it is open.
        unsafe {
            let relation = pg_sys::palloc0(size_of::<pg_sys::RelationData>()).cast::<pg_sys::RelationData>();
            std::ptr::copy_nonoverlapping(hot, relation, 1);
            let class = pg_sys::palloc0(size_of::<pg_sys::FormData_pg_class>()).cast::<pg_sys::FormData_pg_class>();
            std::ptr::copy_nonoverlapping((*hot).rd_rel, class, 1);
            let (_, name) = catalog::schema_and_name(self.tiered.view);
            pg_sys::namestrcpy(&raw mut (*class).relname, node::c_string(&name));
            (*relation).rd_rel = class;
            relation
        }
    }

    /// Reads all rows, defaults included.
    unsafe fn read(
        &self,
        hot: pg_sys::Relation,
        store: *mut pg_sys::Tuplestorestate,
        query_string: *const std::ffi::c_char,
    ) -> Result<()> {
        // SAFETY: the arrays have an entry for each attribute, and the callback is removed before the reader is freed.
        unsafe {
            let parse = pg_sys::make_parsestate(std::ptr::null_mut());
            (*parse).p_sourcetext = query_string;
            let reader = pg_sys::BeginCopyFrom(
                parse,
                self.with_view_name(hot),
                std::ptr::null_mut(),
                (*self.statement).filename,
                (*self.statement).is_program,
                None,
                self.column_list(hot)?,
                (*self.statement).options,
            );
            let estate = pg_sys::CreateExecutorState();
            let context = pg_sys::MakePerTupleExprContext(estate);
            let row_memory = (*context).ecxt_per_tuple_memory;
            let natts = (*(*hot).rd_att).natts as usize;
            let (mut values, mut nulls) = (vec![pg_sys::Datum::from(0); natts], vec![true; natts]);
            // The callback is palloc'd because an error is reported only after it has unwound out of this function. In
            // that case, the error handler restores the context stack.
            let before = pg_sys::error_context_stack;
            let callback = pg_sys::palloc0(size_of::<pg_sys::ErrorContextCallback>());
            let callback = callback.cast::<pg_sys::ErrorContextCallback>();
            (*callback).previous = before;
            (*callback).callback = Some(CopyFromErrorCallback);
            (*callback).arg = reader.cast();
            pg_sys::error_context_stack = callback;
            loop {
                pgrx::check_for_interrupts!();
                pg_sys::MemoryContextReset(row_memory);
                let outer = pg_sys::MemoryContextSwitchTo(row_memory);
                let more = pg_sys::NextCopyFrom(reader, context, values.as_mut_ptr(), nulls.as_mut_ptr());
                pg_sys::MemoryContextSwitchTo(outer);
                if !more {
                    break;
                }
                pg_sys::tuplestore_putvalues(
                    store,
                    (*hot).rd_att,
                    values.as_ptr().cast_mut(),
                    nulls.as_ptr().cast_mut(),
                );
            }
            pg_sys::error_context_stack = before;
            pg_sys::EndCopyFrom(reader);
            pg_sys::FreeExecutorState(estate);
            Ok(())
        }
    }

    /// Returns the statement's column list, translated to the hot table's names.
    unsafe fn column_list(&self, hot: pg_sys::Relation) -> Result<*mut pg_sys::List> {
        // SAFETY: the list holds String nodes.
        unsafe {
            let given = copy::names((*self.statement).attlist);
            let columns = self.columns(hot);
            if given.is_empty() {
                return Ok(node::list(columns.iter().map(|(_, name)| pg_sys::makeString(node::c_string(name)))));
            }
            let mut out = Vec::new();
            for name in given {
                let stored = columns.iter().find(|(view, _)| *view == name).map_or(&name, |(_, stored)| stored);
                out.push(pg_sys::makeString(node::c_string(stored)));
            }
            Ok(node::list(out))
        }
    }

    /// Inserts the rows of the tuplestore.
    unsafe fn insert(&self, hot: pg_sys::Relation, store: *mut pg_sys::Tuplestorestate) -> u64 {
        // SAFETY: the nodes belong to this statement; the named relation lives as long as the query that reads it.
        unsafe {
            let columns = self.columns(hot);
            let list = |names: Vec<&String>| names.into_iter().map(|n| quote::ident(n)).collect::<Vec<_>>().join(", ");
            let (schema, name) = catalog::schema_and_name(self.tiered.view);
            let sql = node::c_string(&format!(
                "INSERT INTO {}.{} ({}) OVERRIDING SYSTEM VALUE SELECT {} FROM {}",
                quote::ident(&schema),
                quote::ident(&name),
                list(columns.iter().map(|(view, _)| view).collect()),
                list(columns.iter().map(|(_, stored)| stored).collect()),
                quote::ident(ROWS),
            ));
            let raw = copy::parse(sql);
            let insert = (*raw).stmt.cast::<pg_sys::InsertStmt>();
            (*(*insert).selectStmt.cast::<pg_sys::SelectStmt>()).whereClause =
                node::copy((*self.statement).whereClause);
            let environment = pg_sys::create_queryEnv();
            pg_sys::register_ENR(environment, self.named_rows(store));
            let queries = pg_sys::pg_analyze_and_rewrite_fixedparams(raw, sql, std::ptr::null(), 0, environment);
            let [query] = node::members::<pg_sys::Query>(queries)[..] else {
                Error::value("0A000", format!("coldfront: cannot copy to {} because it has rules", self.tiered.name()))
                    .raise()
            };
            let planned = pg_sys::pg_plan_query(query, sql, 0, std::ptr::null_mut());
            executor::run(planned, sql, environment)
        }
    }

    /// Wraps the tuplestore in an ephemeral named relation.
    unsafe fn named_rows(&self, store: *mut pg_sys::Tuplestorestate) -> pg_sys::EphemeralNamedRelation {
        // SAFETY: zeroes are valid, and every field that is read is set.
        unsafe {
            let relation = pg_sys::palloc0(size_of::<pg_sys::EphemeralNamedRelationData>())
                .cast::<pg_sys::EphemeralNamedRelationData>();
            (*relation).md.name = node::c_string(ROWS);
            (*relation).md.reliddesc = self.tiered.hot.relation;
            (*relation).md.enrtype = pg_sys::EphemeralNameRelationType::ENR_NAMED_TUPLESTORE;
            (*relation).md.enrtuples = pg_sys::tuplestore_tuple_count(store) as f64;
            (*relation).reldata = store.cast();
            relation
        }
    }
}
