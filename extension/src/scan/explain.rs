//! Describes scans in the output of EXPLAIN.
//!
//! The text format is for people. It names each of ColdFront's scans after the tier and the table that it reads, as in
//! `Cold Scan on tickets`, and leaves the engine's SQL to VERBOSE. The other formats are for programs. They keep
//! PostgreSQL's node types, give the tier and the tables as properties, and always have the SQL as the engine gets it.
//!
//! All of this is looked up while EXPLAIN prints the plan, so planning and execution do no work for it.

mod cutoff;
mod engine_sql;
mod heading;
pub mod hidden_rows;

use std::{
    cell::Cell,
    ffi::{CStr, CString},
};

use pgrx::pg_sys;

use self::heading::quoted;
use super::stream::{ScanStats, Stream};
use crate::{
    catalog::table::Table,
    deparse::template::Template,
    error::OrRaise,
    pg::{node, privilege, tree::Tree},
};

/// The rows that a node reads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Tier {
    Hot,
    Cold,
    Both,
    /// The cold rows that are still in PostgreSQL, because they were written after the last drain.
    Undrained,
}

impl Tier {
    fn label(self) -> &'static str {
        match self {
            Self::Hot => "hot",
            Self::Cold | Self::Undrained => "cold",
            Self::Both => "both",
        }
    }

    fn node_name(self) -> &'static str {
        match self {
            Self::Hot => "Hot Scan",
            Self::Cold | Self::Undrained => "Cold Scan",
            Self::Both => "Hot and Cold Scan",
        }
    }
}

/// The output of an EXPLAIN in progress.
pub struct Explain {
    state: *mut pg_sys::ExplainState,
    is_text: bool,
    is_verbose: bool,
    /// The node reads [rows that the user must not see](hidden_rows). [`Self::own_scan`] sets this.
    hides_counts: Cell<bool>,
}

impl Explain {
    /// # Safety
    /// `state` is the argument of an EXPLAIN callback, which the result does not outlive.
    pub unsafe fn new(state: *mut pg_sys::ExplainState) -> Self {
        // SAFETY: the state is valid during the callback.
        let (format, is_verbose) = unsafe { ((*state).format, (*state).verbose) };
        Self {
            state,
            is_text: format == pg_sys::ExplainFormat::EXPLAIN_FORMAT_TEXT,
            is_verbose,
            hides_counts: Cell::new(false),
        }
    }

    pub fn text(&self, label: &CStr, value: &str) {
        if let Ok(value) = CString::new(value) {
            // SAFETY: both strings are NUL-terminated, and the state is valid during the callback.
            unsafe { pg_sys::ExplainPropertyText(label.as_ptr(), value.as_ptr(), self.state) }
        }
    }

    /// Shows a count of the engine's work.
    pub fn number(&self, label: &CStr, value: u64) {
        if !self.hides_counts.get() {
            self.integer(label, value);
        }
    }

    fn integer(&self, label: &CStr, value: u64) {
        // SAFETY: the label is NUL-terminated, and the state is valid during the callback.
        unsafe { pg_sys::ExplainPropertyInteger(label.as_ptr(), std::ptr::null(), value as i64, self.state) }
    }

    fn list(&self, label: &CStr, values: &[String]) {
        let values = node::list(values.iter().map(|value| node::c_string(value)));
        // SAFETY: the list holds NUL-terminated strings, and the state is valid during the callback.
        unsafe { pg_sys::ExplainPropertyList(label.as_ptr(), values, self.state) }
    }

    /// Like PostgreSQL, this shows the schema only with VERBOSE.
    fn name_of(&self, table: &Table) -> String {
        match self.is_verbose {
            true => format!("{}.{}", quoted(&table.schema), quoted(&table.table)),
            false => quoted(&table.table),
        }
    }

    /// Shows the tier, the tables and the cutoffs of one of ColdFront's scans. `parts` are its real or foreign tables.
    /// `plan` is the foreign scan or the custom scan whose callback is running.
    pub fn own_scan(&self, plan: Tree<pg_sys::Plan>, tier: Tier, parts: &[u32]) {
        let tables: Vec<_> = parts.iter().filter_map(|part| Table::of((*part).into())).collect();
        self.hides_counts.set(tables.iter().any(hidden_rows::exist));
        let names: Vec<_> = tables.iter().map(|table| self.name_of(table)).collect();
        if !self.is_text {
            self.text(c"Tier", tier.label());
            self.list(c"Tables", &names);
        } else if !names.is_empty() {
            // SAFETY: the state is valid during the callback.
            unsafe { heading::replace(self.state, plan, &format!("{} on {}", tier.node_name(), names.join(", "))) };
        }
        if tier != Tier::Hot {
            self.cutoffs(&tables);
        }
    }

    /// Shows the tier and the table of one of PostgreSQL's own scans, whose name stays as it is.
    pub fn standard_scan(&self, tier: Tier, table: &Table) {
        if self.is_text {
            let rows = if tier == Tier::Undrained { "undrained rows of " } else { "" };
            self.text(c"Tier", &format!("{} ({rows}{})", tier.label(), self.name_of(table)));
        } else {
            self.text(c"Tier", tier.label());
            self.list(c"Tables", &[self.name_of(table)]);
        }
    }

    /// A role that reads a table only through a view is not told its cutoff, which may come from the extension's own tables.
    fn cutoffs(&self, tables: &[Table]) {
        let describe = |table: &Table| {
            let may_see = table.view() != pg_sys::InvalidOid && privilege::may_select_any_column(table.view());
            let cutoff = may_see.then(|| cutoff::describe(table))??;
            Some(if tables.len() > 1 { format!("{cutoff} ({})", self.name_of(table)) } else { cutoff })
        };
        let cutoffs: Vec<_> = tables.iter().filter_map(describe).collect();
        if !cutoffs.is_empty() {
            self.text(c"Cutoff", &cutoffs.join(", "));
        }
    }

    /// Shows what the engine does for a node. `pushdown` is `scan` or `query`, and `obstacle` is why it does not do more.
    pub fn engine_work(&self, pushdown: &str, sql: &Template, aggregates: bool, obstacle: Option<&str>) {
        match engine_sql::steps(sql, aggregates).join(", ").as_str() {
            "" => self.text(c"Engine Work", pushdown),
            steps => self.text(c"Engine Work", &format!("{pushdown} ({steps})")),
        }
        if !self.is_text {
            self.text(c"Engine SQL", &sql.display());
        } else if self.is_verbose {
            self.text(c"Engine SQL", &engine_sql::with_readable_times(&sql.display()));
        }
        if let Some(obstacle) = obstacle.filter(|_| self.is_verbose) {
            self.text(c"Engine Does Not Answer Because Of", obstacle);
        }
    }

    /// Adds the counters that EXPLAIN ANALYZE shows for a scan.
    pub fn stats(&self, stream: &Stream) {
        self.counters(stream.current_stats().or_raise());
    }

    /// Like [`Self::stats`], for a pushed-down query. It returns no hidden row, so the number of its rows can always be shown.
    pub fn query_stats(&self, stream: &Stream) {
        match self.hides_counts.get() {
            true => self.integer(c"Engine Rows", stream.current_stats().or_raise().rows),
            false => self.stats(stream),
        }
    }

    pub fn counters(&self, stats: ScanStats) {
        self.number(c"Engine Rows", stats.rows);
        self.number(c"Engine Bytes", stats.bytes);
        if let Some(clusters) = stats.clusters {
            self.number(c"Engine Clusters Probed", clusters.into());
        }
        if let Some(scans) = stats.scans {
            self.number(c"Engine Files", scans.files);
            self.number(c"Engine Files Pruned", scans.files_pruned);
            self.number(c"Engine Store Requests", scans.requests);
            self.number(c"Engine Cache Hits", scans.cache_hits);
        }
    }
}
