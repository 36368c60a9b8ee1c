//! The steps of the planner hook, in the order in which they run.
//!
//! Every statement of the server passes through them, including those that use no ColdFront table. Each step therefore
//! begins with a cheap test, usually named `may_…`, and only then calls the function that does the work.
//!
//! The hook has no `#[pg_guard]`, so that the errors of PostgreSQL's planner pass through it unchanged. Such an error is a
//! long jump, which runs no destructors: a `Vec` in one of these frames would leak, and a borrowed `RefCell` would stay
//! borrowed for the rest of the session. The steps hold only pointers and numbers, and the functions that need more have
//! a guard of their own.

use std::{ffi::c_char, ptr::null_mut};

use pgrx::{pg_guard, pg_sys};

use crate::{
    catalog::real_tables,
    catalog_queries::{shown_catalogs, shown_sizes},
    ddl::replication,
    deparse::time_travel,
    gucs::{self, indexes::ForcedPlan},
    pg::{
        self, planner,
        tree::{Params, Tree},
    },
    pushdown::{
        self, Candidates, cursor, generated, raw_calls,
        table_functions::{self, Inlined},
    },
    rollup,
    table::{
        plan::{
            paths::{
                early_stop, local_conditions,
                short_plan::{self, ScanMark, Tables, Trial},
            },
            reads::{self, Tiers},
            stale_cutoff::{self, Original},
        },
        system_columns::{ctid_calls, cursor_tids},
    },
    tier::route,
};

/// A statement that is being planned, and what the steps have found out about it so far.
pub struct Statement<'a> {
    query: Tree<'a, pg_sys::Query>,
    text: *const c_char,
    options: i32,
    params: Params<'a>,

    /// A copy of the unmodified statement, if its plan may come to depend on a cutoff.
    original: Option<Original<'a>>,
    /// The statement reads system catalogs whose contents were adjusted for the current role.
    depends_on_role: bool,
    inlined: Inlined<'a>,
    /// The nesting level of the settings that time travel has changed for the planner, or zero.
    settings_level: i32,
    may_have_real_table: bool,
    /// What the plan depends on because generated columns have replaced their expressions.
    generated_dependencies: *mut pg_sys::List,
    tiers: Tiers,
    /// The scans of real tables that were planned after this mark belong to the statement.
    first_scan: Option<ScanMark>,
    trial: Option<Trial<'a>>,
    /// A copy of the statement as the trial has seen it, if [`Self::keep_filtered_scan`] may have to start again from there.
    unexpanded: Option<Tree<'a, pg_sys::Query>>,
    /// A cost that keeps the plan cache from choosing a generic plan.
    penalty: f64,
    /// This is null until [`Self::make_plan`] has run.
    planned: *mut pg_sys::PlannedStmt,
}

const _: () = assert!(!std::mem::needs_drop::<Statement>(), "a long jump would skip the destructor");

impl<'a> Statement<'a> {
    /// # Safety
    /// The arguments are those of the planner hook, which may modify `query`. The caller takes the steps in their order
    /// before the hook returns, and holds no value with a destructor meanwhile.
    pub unsafe fn new(query: Tree<'a, pg_sys::Query>, text: *const c_char, options: i32, params: Params<'a>) -> Self {
        Self {
            query,
            text,
            options,
            params,
            original: None,
            depends_on_role: false,
            inlined: Inlined::NONE,
            settings_level: 0,
            may_have_real_table: false,
            generated_dependencies: null_mut(),
            tiers: Tiers::Replaced,
            first_scan: None,
            trial: None,
            unexpanded: None,
            penalty: 0.0,
            planned: null_mut(),
        }
    }

    /// Copies a statement that the executor may have to plan again, because a cutoff advances beside its readers.
    pub fn keep_original(&mut self) {
        stale_cutoff::keep_original(self.query, self.options, !self.params.as_ptr().is_null(), &mut self.original);
    }

    /// Hides the extension's own tables from subscribers, and adjusts what the system catalogs say about real tables.
    pub fn rewrite_catalog_queries(&mut self) {
        if pg::replication::is_logical() && replication::may_list_tables(self.query) {
            replication::omit_own_tables(self.query);
        }
        self.depends_on_role = shown_catalogs::may_apply(self.query) && shown_catalogs::apply(self.query);
        // SAFETY: the text is the planner's argument.
        if unsafe { shown_sizes::may_apply(self.query, self.text) } {
            shown_sizes::apply(self.query);
        }
    }

    /// Lets the later steps treat the body of a function in FROM like a subquery, and a past state of a table like the
    /// table itself.
    pub fn inline_functions_in_from(&mut self) {
        if time_travel::may_have_calls(self.query) {
            raw_calls::prepare(self.query, self.params);
            self.inlined = table_functions::inline(self.query, self.params, needs_body);
            if self.inlined.may_have_any() {
                shown_sizes::apply(self.query);
            }
            self.settings_level = time_travel::begin(self.query);
        }
    }

    /// Postpones planning the query of a rollup until the executor knows which of its buckets are out of date.
    pub fn defer_rollup_queries(&mut self) {
        let query = self.query;
        let may_scan = || query.command_type() != pg_sys::CmdType::CMD_INSERT || !query.join_items().is_empty();
        // The view of a rollup has a sublink, which satisfies the second test. Its stored table can be a real table.
        if rollup::registry::may_have_any()
            && (reads::may_have_partitioned_table(query) || (real_tables::may_be_open() && may_scan()))
        {
            rollup::plan::defer_queries(query);
        }
    }

    /// Rewrites the uses of generated columns and of `ctid`, which needs the tables as the statement names them. Then
    /// replaces the tables that could not take part in a short plan with subqueries on their foreign tables.
    pub fn prepare_real_tables(&mut self) {
        self.may_have_real_table = real_tables::may_be_open() || reads::may_have_partitioned_table(self.query);
        if self.may_have_real_table {
            self.generated_dependencies = generated::substitute(self.query);
            ctid_calls::prepare(self.query);
            self.tiers = reads::expand(self.query, self.options, self.params, true, Tables::default());
        } else if ctid_calls::uses_ctid_of_partition(self.query) {
            ctid_calls::prepare(self.query);
        }
    }

    /// Plans a copy of a statement that may be short, and compares that plan with the estimated cost of pushdown.
    pub fn try_plan_without_pushdown(&mut self) {
        self.first_scan = self.may_have_real_table.then(ScanMark::now);
        let may_be_short = self.tiers == Tiers::MayBeShort;
        if may_be_short || self.tiers == Tiers::LeftForTrial {
            let is_cursor = self.is_cursor();
            let prepare = move |copy: Tree<pg_sys::Query>| {
                if is_cursor {
                    cursor_tids::add(copy);
                }
            };
            // SAFETY: these are the planner's arguments, and no frame of the hook has a destructor.
            self.trial =
                Some(unsafe { Trial::plan(self.query, self.text, self.options, self.params, may_be_short, prepare) });
            let may_keep_scan = self.tables_of_trial().candidate.exists()
                && gucs::indexes::forced_plan() == ForcedPlan::Off
                && (!is_cursor || may_read_lazily());
            self.unexpanded = may_keep_scan.then(|| short_plan::guarded_copy(self.query));
        }
    }

    fn tables_of_trial(&self) -> Tables<'a> {
        self.trial.map(|trial| trial.tables).unwrap_or_default()
    }

    fn is_cursor(&self) -> bool {
        self.options & pg_sys::CURSOR_OPT_FAST_PLAN as i32 != 0
    }

    /// Returns the plan without pushdown if it has won the comparison.
    fn short_plan(&self) -> Option<*mut pg_sys::PlannedStmt> {
        self.trial.filter(|trial| trial.is_short).map(|trial| trial.planned.as_ptr())
    }

    /// Unless the statement is short, replaces each table that it only reads with its foreign table or the union of its
    /// tiers. The exceptions are the tables whose indexes have proved useful in the trial.
    pub fn expand_remaining_tables(&mut self) {
        if self.tiers != Tiers::Replaced && self.short_plan().is_none() {
            let tiers = reads::expand(self.query, self.options, self.params, false, self.tables_of_trial());
            // The statement is unchanged, so planning it again would give the same plan.
            if tiers == Tiers::Left && self.tiers == Tiers::MayBeShort {
                self.trial = self.trial.map(|trial| Trial { is_short: true, ..trial });
            }
        }
    }

    /// Prunes tiers and pushes work into them. It also enforces `coldfront.allow_mixed_writes`, even for a short plan.
    pub fn optimize_tiers(&mut self) {
        self.penalty = route::prepare(self.query, self.params);
    }

    /// Makes a cursor return the TID of each row in hidden columns, for WHERE CURRENT OF.
    pub fn add_cursor_tids(&mut self) {
        if self.may_have_real_table && self.is_cursor() && self.short_plan().is_none() {
            cursor_tids::add(self.query);
        }
    }

    /// Takes the short plan if there is one, and otherwise calls PostgreSQL's planner.
    pub fn make_plan(&mut self) {
        // A cursor must be scrollable if it would be on heap tables, which only the unmodified statement can tell.
        let may_scroll = cursor::is_undecided(self.options) && cursor::would_scroll_on_heap(self.query);
        let needs_scrolling = may_scroll && pushdown::may_read_cold(self.query) && cursor::reads_cold(self.query);
        // SAFETY: these are the planner's arguments, and no frame of the hook has a destructor.
        self.planned = unsafe {
            match self.short_plan() {
                Some(short) => short,
                None if pushdown::may_read_cold(self.query) => self.plan_with_pushdown(),
                None => planner::call_next(self.query.as_ptr(), self.text, self.options, self.params.as_ptr()),
            }
        };
        if needs_scrolling || (may_scroll && self.has_table_scans()) {
            // SAFETY: the plan has just been made.
            cursor::allow_scrolling(unsafe { Tree::new(self.planned) });
        }
    }

    /// Plans the statement again if pushdown has left a condition to PostgreSQL, and the table's own scan would need far fewer
    /// rows or values for it.
    pub fn keep_filtered_scan(&mut self) {
        let (Some(query), Some(trial)) = (self.unexpanded, self.trial.as_mut()) else { return };
        // SAFETY: `make_plan` has run.
        if !local_conditions::is_filtered(unsafe { Tree::new(self.planned) }, trial.tables.candidate) {
            return;
        }
        trial.tables.indexed = local_conditions::add_table(trial.tables.indexed, trial.tables.candidate);
        self.query = query;
        self.expand_remaining_tables();
        self.optimize_tiers();
        self.add_cursor_tids();
        self.make_plan();
    }

    /// Whether the statement or its trial has planned the scan `Iceberg Table`.
    fn has_table_scans(&self) -> bool {
        self.first_scan.is_some_and(ScanMark::has_scans)
    }

    /// Replaces the queries that the engine can run with custom scans. PostgreSQL plans the rest, and reads the remaining
    /// foreign tables through the foreign data wrapper.
    fn plan_with_pushdown(&mut self) -> *mut pg_sys::PlannedStmt {
        let Tables { indexed, has_many_hot_rows, .. } = self.tables_of_trial();
        // SAFETY: these are the planner's arguments, and no frame of the hook has a destructor.
        unsafe {
            Candidates::new(self.query, self.options, self.params, indexed, has_many_hot_rows)
                .plan(self.text, self.options)
        }
    }

    /// Corrects the cost by which the plan cache chooses between generic and custom plans, and the number of rows.
    pub fn correct_estimates(&mut self) {
        // The scans of a rejected trial are not part of the plan.
        let first_scan = self.first_scan.filter(|_| self.trial.is_none_or(|trial| trial.is_short));
        // SAFETY: `make_plan` has run, and each plan has a tree.
        unsafe {
            if let Some(first_scan) = first_scan {
                first_scan.correct_top_n_cost(Tree::new(self.planned));
            }
            let top = (*self.planned).planTree;
            // A pushed-down query has a nominal cost. A generic plan that scans the lake could otherwise look cheaper than
            // the custom plans that find their few rows through an index.
            if let Some(trial) = self.trial.filter(|trial| !trial.is_short) {
                (*top).total_cost = (*top).total_cost.max(trial.pushdown_cost);
            }
            (*top).total_cost += self.penalty;
            // A pushed-down query only guesses its rows, whereas the trial has estimated them.
            if let Some(trial) = self.trial {
                (*top).plan_rows = (*(*trial.planned.as_ptr()).planTree).plan_rows;
            }
        }
    }

    /// Records what the earlier steps have relied on. PostgreSQL's planner has not seen it, and would keep a stale plan.
    pub fn record_dependencies(&mut self) {
        let planned = self.planned;
        // SAFETY: `make_plan` has run, and the dependencies are those of the same statement.
        unsafe {
            // The result of the trial may change soon, as it does when an index has been built.
            (*planned).transientPlan |= self.trial.is_some_and(|trial| (*trial.planned.as_ptr()).transientPlan);
            (*planned).dependsOnRole |= self.depends_on_role;
            self.inlined.add_dependencies(Tree::new(planned));
            if !self.generated_dependencies.is_null() {
                generated::add_dependencies(Tree::new(planned), self.generated_dependencies);
            }
            if let Some(original) = self.original.as_ref().filter(|_| real_tables::may_be_open()) {
                stale_cutoff::attach(Tree::new(planned), original, self.is_cursor() && self.has_table_scans());
            }
        }
    }

    /// Restores the settings that time travel has changed, and returns the plan. After an error, the abort restores them.
    pub fn finish(self) -> *mut pg_sys::PlannedStmt {
        time_travel::end(self.settings_level);
        self.planned
    }
}

#[pg_guard]
extern "C-unwind" fn may_read_lazily() -> bool {
    early_stop::may_read_lazily()
}

/// Whether these steps have to see the body of a function in FROM. It can get the size of a table from a view.
#[pg_guard]
extern "C-unwind" fn needs_body(body: Tree<pg_sys::Query>) -> bool {
    rollup::plan::reads_rollup(body) || shown_sizes::has_calls(body)
}
