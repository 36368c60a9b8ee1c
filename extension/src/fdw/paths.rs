//! Planning of a base scan: size, path, plan.

use coldfront_core::{frame::TableStats, ident::TableRef, quote, types::ColumnType};
use pgrx::{PgList, pg_guard, pg_sys};

use crate::{
    catalog::lake,
    convert::target::column_type,
    delta,
    deparse::{
        row_lists,
        table_scan::{Deparser, OPERANDS_MAX},
        template::{Piece, Template},
    },
    engine::session,
    error::{Error, OrRaise, Result},
    pg::{
        catalog::{self, ColdTable},
        expressions::comes_from_nodes,
        node::{self, Step},
        xact,
    },
    scan::{
        keys::{self, PlannedKey},
        plan::{self, Output, ScanPlan},
        rescan_cache::RescanPlan,
    },
    tier::{
        self,
        bounds::{self, Bound},
    },
};

/// Rows assumed where the engine cannot tell.
const DEFAULT_ROWS: f64 = 1_000.0;
/// Cost of asking the lake at all: catalog, manifests, footers.
const STARTUP_COST: f64 = 1_000.0;
/// Cost of one row through the engine, in units of `seq_page_cost`.
const ROW_COST: f64 = 0.005;
/// A scan that is expected to find as many at most looks for each of them in the delta.
const FEW_ROWS: f64 = 1_000.0;

/// What planning keeps in `RelOptInfo.fdw_private`.
pub struct RelState {
    pub cold: ColdTable,
    /// WHERE clauses the engine evaluates.
    pub remote: Vec<Template>,
    /// What they say about keys.
    pub keys: Vec<PlannedKey>,
    /// Where the scan may begin often: its conditions that stay the same, and the others.
    pub often: Option<(Vec<Template>, Vec<PlannedKey>)>,
    /// Expressions whose values the executor supplies to `remote`.
    pub values: Vec<*mut pg_sys::Expr>,
    /// RestrictInfos that PostgreSQL evaluates for each row.
    pub local: Vec<*mut pg_sys::RestrictInfo>,
    /// There is a condition without columns that is known when the statement runs; the planner puts it above a base scan,
    /// and above nothing else. If it does not hold, the engine is not asked.
    pub is_gated: bool,
    /// What has to be true for the relation to have a row for this statement, where that can be told without looking.
    pub condition: Option<*mut pg_sys::Node>,
}

impl RelState {
    /// `FROM … WHERE …`
    pub fn source(&self) -> Template {
        self.source_where(&self.remote)
    }

    /// The same with these conditions only.
    pub fn source_where<'a>(&self, clauses: impl IntoIterator<Item = &'a Template>) -> Template {
        let mut sql = Template::default();
        sql.push(" FROM ");
        sql.0.push(Piece::Table(self.cold.table.to_string()));
        for (i, clause) in clauses.into_iter().enumerate() {
            sql.push(if i == 0 { " WHERE " } else { " AND " });
            sql.append(clause.clone());
        }
        sql
    }
}

/// State of a planned relation.
///
/// # Safety
/// `rel` went through [`rel_size`] in this planning.
pub unsafe fn state<'a>(rel: *mut pg_sys::RelOptInfo) -> &'a RelState {
    // SAFETY: the caller's promise; the memory belongs to the planner's context.
    unsafe { &*(*rel).fdw_private.cast::<RelState>() }
}

/// Rows of a table as its current snapshot tells, or `None` where the engine cannot say.
fn table_rows(table: &TableRef) -> Option<f64> {
    if !xact::may_work() || lake::require_configured().is_err() || session::with(|s| s.txn.is_streaming()) {
        return None;
    }
    let ask = || -> Result<TableStats> {
        // An engine that restarts is waited for by the scan, not here.
        session::ensure_connected_within(0)?;
        session::with(|s| s.table_stats(table, false))
    };
    // Planning goes on without statistics; the scan itself will report what is wrong.
    ask().ok().map(|stats| stats.rows as f64)
}

#[pg_guard]
pub unsafe extern "C-unwind" fn rel_size(
    root: *mut pg_sys::PlannerInfo,
    rel: *mut pg_sys::RelOptInfo,
    relation: pg_sys::Oid,
) {
    // SAFETY: the planner passes valid nodes; what is stored in fdw_private lives as long as they do.
    unsafe {
        let cold = catalog::cold_table(relation);
        let condition = condition(root, rel);
        if condition.is_some_and(|condition| bounds::is_not_true(condition)) {
            pg_sys::mark_dummy_rel(rel);
        }
        let mut deparser = Deparser { root, relid: (*rel).relid, relation, values: Vec::new() };
        let (mut remote, mut keys, mut local, mut is_gated) = (Vec::new(), Vec::new(), Vec::new(), false);
        let mut often = ((*root).query_level > 1).then(|| (Vec::new(), Vec::new()));
        for info in PgList::<pg_sys::RestrictInfo>::from_pg((*rel).baserestrictinfo).iter_ptr() {
            if (*info).pseudoconstant {
                is_gated = true;
                continue;
            }
            if remote.len() >= OPERANDS_MAX {
                local.push(info);
                continue;
            }
            if let Some(lists) = row_lists::lists((*info).clause.cast()) {
                remote.extend(lists.into_iter().filter_map(|list| deparser.clause(list)));
                local.push(info); // which says all of it
                continue;
            }
            match deparser.clause((*info).clause.cast()) {
                Some(clause) => {
                    let key = keys::of_clause(&mut deparser, (*info).clause.cast());
                    if !comes_from_nodes((*info).clause.cast()) {
                        often.iter_mut().for_each(|(same, _)| same.push(clause.clone()));
                    } else if let Some(key) = key.clone().filter(PlannedKey::is_comparison) {
                        often.iter_mut().for_each(|(_, others)| others.push(key.clone()));
                    } else {
                        often = None;
                    }
                    remote.push(clause);
                    keys.extend(key);
                }
                None => local.push(info),
            }
        }
        // A scan that would have no row now is not worth asking the engine.
        let is_empty_now =
            condition.is_some_and(|c| bounds::is_not_true(pg_sys::estimate_expression_value(root, node::copy(c))));
        let known = if is_empty_now || is_gated { None } else { table_rows(&cold.table) };
        let fresh = delta::of(relation).map_or(0.0, delta::rows);
        let tuples = (known.unwrap_or(DEFAULT_ROWS) + fresh).max(1.0);
        (*rel).tuples = tuples;
        // Selectivity needs reltuples and pages in proportion; set_baserel_size_estimates reads rel->tuples.
        pg_sys::set_baserel_size_estimates(root, rel);
        let values = deparser.values;
        let state = RelState { cold, remote, keys, often, values, local, is_gated, condition };
        (*rel).fdw_private = pgrx::PgMemoryContexts::CurrentMemoryContext.leak_and_drop_on_delete(state).cast();
    }
}

/// What the relation's clauses together need to be true, where one of them bounds a column from above by a constant, as
/// the view of a tiered relation does. Folded as far as it is constant.
unsafe fn condition(root: *mut pg_sys::PlannerInfo, rel: *mut pg_sys::RelOptInfo) -> Option<*mut pg_sys::Node> {
    // SAFETY: the planner's clauses are only read.
    unsafe {
        let clauses: Vec<*mut pg_sys::Node> = node::members::<pg_sys::RestrictInfo>((*rel).baserestrictinfo)
            .iter()
            .map(|i| (**i).clause.cast())
            .collect();
        let bound = clauses.iter().find_map(|clause| Bound::of_clause(*clause))?;
        let needed: Vec<_> = clauses.iter().filter_map(|clause| bound.needs(*clause)).collect();
        if needed.is_empty() {
            return None;
        }
        let folded = pg_sys::eval_const_expressions(root, pg_sys::make_andclause(node::list(needed)).cast());
        let is_true =
            node::cast::<pg_sys::Const, _>(folded, pg_sys::NodeTag::T_Const).is_some() && !bounds::is_not_true(folded);
        (!is_true).then_some(folded)
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn paths(
    root: *mut pg_sys::PlannerInfo,
    rel: *mut pg_sys::RelOptInfo,
    _relation: pg_sys::Oid,
) {
    // SAFETY: valid planner nodes; rel_size ran before.
    unsafe {
        let state = state(rel);
        let remote_rows = if state.local.is_empty() { (*rel).rows } else { (*rel).tuples.max((*rel).rows) };
        let total = STARTUP_COST + remote_rows * ROW_COST + (*rel).rows * pg_sys::cpu_tuple_cost;
        let path = crate::pg::compat::create_foreignscan_path(
            root,
            rel,
            std::ptr::null_mut(),
            (*rel).rows,
            STARTUP_COST,
            total,
            std::ptr::null_mut(),
        );
        pg_sys::add_path(rel, path.cast());
    }
}

/// Makes the plan node of a base or of an upper scan.
#[pg_guard]
pub unsafe extern "C-unwind" fn plan(
    root: *mut pg_sys::PlannerInfo,
    rel: *mut pg_sys::RelOptInfo,
    relation: pg_sys::Oid,
    best_path: *mut pg_sys::ForeignPath,
    tlist: *mut pg_sys::List,
    scan_clauses: *mut pg_sys::List,
    outer_plan: *mut pg_sys::Plan,
) -> *mut pg_sys::ForeignScan {
    // SAFETY: valid planner nodes; rel_size ran before.
    unsafe {
        if (*rel).reloptkind == pg_sys::RelOptKind::RELOPT_UPPER_REL {
            return crate::fdw::upper::plan(best_path, tlist, outer_plan);
        }
        let state = state(rel);
        // A scan below LATERAL also receives join clauses, which were never considered for pushdown.
        let considered = node::members::<pg_sys::RestrictInfo>((*rel).baserestrictinfo);
        let (local, remote): (Vec<_>, Vec<_>) = node::members::<pg_sys::RestrictInfo>(scan_clauses)
            .into_iter()
            .partition(|info| state.local.contains(info) || !considered.contains(info));
        let local = pg_sys::extract_actual_clauses(node::list(local), false);
        // Rows that are not in the lake yet have to meet them too.
        let has_delta = delta::of(relation).is_some();
        let recheck = match has_delta {
            true => pg_sys::extract_actual_clauses(node::list(remote), false),
            false => std::ptr::null_mut(),
        };
        let locks = locks_rows(root, (*rel).relid, &state.cold.relation).or_raise();
        let is_target = locks || is_target(root, (*rel).relid);
        // A row that is locked on the write path `wal` goes to the delta as it is.
        let copies_rows = locks && has_delta;
        let (outputs, wants_row_ids) = outputs(rel, relation, local, is_target, copies_rows).or_raise();
        let mut values = state.values.clone();
        let limit = crate::fdw::upper::limit_clause(root, rel, relation, &mut values);
        // Of few rows it is quicker to ask which are gone than to tell the engine all that are.
        let checks_tombstones =
            limit.is_none() && (wants_row_ids || ((*rel).rows <= FEW_ROWS && !state.keys.is_empty() && has_delta));
        let with_row_ids = wants_row_ids || checks_tombstones;
        let select = select_list(&outputs, with_row_ids);
        let rescan = match &state.often {
            Some((same, keys)) if !is_target && !wants_row_ids => {
                let columns = key_columns(relation, keys).or_raise();
                Some(RescanPlan::new(keys.clone(), columns, (*rel).tuples, |names| {
                    let mut sql = Template::text("SELECT ");
                    names.iter().for_each(|name| sql.push(&format!("{name}, ")));
                    sql.push(select.trim_start_matches("SELECT "));
                    sql.append(state.source_where(same));
                    sql
                }))
            }
            _ => None,
        };
        let mut sql = Template::text(&select);
        sql.append(state.source());
        if let Some(limit) = limit {
            sql.append(limit);
        }
        // What the planner puts above the scan is asked here too: a scan for a write may be opened as the statement starts.
        let above = pg_sys::extract_actual_clauses(scan_clauses, true);
        let conditions: Vec<_> = node::members(above).into_iter().chain(state.condition).collect();
        let condition = (!conditions.is_empty()).then(|| {
            values.push(pg_sys::make_ands_explicit(node::list(conditions)));
            values.len() - 1
        });
        let plan = ScanPlan {
            table: state.cold.table.clone(),
            foreign_table: relation.to_u32(),
            relation: state.cold.relation.clone(),
            sql,
            shortcut: None,
            keys: state.keys.clone(),
            outputs,
            rescan,
            with_row_ids,
            checks_tombstones,
            is_target,
            locks,
            reads_nothing_else: !locks && reads_nothing_else((*root).parse, (*rel).relid),
            condition,
            is_part: is_target && (tier::is_part((*root).parse) || tier::reads_cold_tier(root, relation)),
            empty_aggregate: None,
            is_partial: false,
            not_pushed_down: crate::pushdown::reason_not_pushed_down(relation),
        };
        pg_sys::make_foreignscan(
            tlist,
            local,
            (*rel).relid,
            value_list(&values),
            plan::pack(&plan),
            std::ptr::null_mut(),
            recheck,
            outer_plan,
        )
    }
}

/// The executor's expressions as a list.
pub unsafe fn value_list(values: &[*mut pg_sys::Expr]) -> *mut pg_sys::List {
    let mut list = PgList::<pg_sys::Expr>::new();
    for value in values {
        list.push(*value);
    }
    list.into_pg()
}

/// Whether the statement writes to this relation.
unsafe fn is_target(root: *mut pg_sys::PlannerInfo, relid: pg_sys::Index) -> bool {
    // SAFETY: valid planner nodes.
    unsafe {
        (*(*root).parse).resultRelation as pg_sys::Index == relid
            || pg_sys::bms_is_member(relid as i32, (*root).all_result_relids)
    }
}

/// Whether a statement compares the rows of its target with nothing that its snapshot decides about.
unsafe fn reads_nothing_else(query: *mut pg_sys::Query, target: pg_sys::Index) -> bool {
    // SAFETY: valid nodes; the callback gets functions of the catalogue.
    unsafe {
        let entries = node::members::<pg_sys::RangeTblEntry>((*query).rtable).into_iter().zip(1..);
        let is_only_scan = entries.into_iter().all(|(entry, index)| index == target || tier::is_view(entry));
        is_only_scan
            && !(*query).hasSubLinks
            && !node::walk(query.cast(), &mut |found, _| match pg_sys::check_functions_in_node(
                found,
                Some(may_read),
                std::ptr::null_mut(),
            ) {
                true => Step::Found,
                false => Step::Into,
            })
    }
}

/// Whether a function may read relations, and does so with the snapshot of the statement.
#[pg_guard]
unsafe extern "C-unwind" fn may_read(function: pg_sys::Oid, _context: *mut std::ffi::c_void) -> bool {
    // SAFETY: a function of the catalogue.
    function.to_u32() >= pg_sys::FirstNormalObjectId
        && unsafe { pg_sys::func_volatile(function) } as u8 == pg_sys::PROVOLATILE_STABLE
}

/// Whether the query locks the relation's rows. A cold table has no row locks: the table's write lock stands for them,
/// which can be waited for but not passed over.
unsafe fn locks_rows(root: *mut pg_sys::PlannerInfo, relid: pg_sys::Index, relation: &str) -> Result<bool> {
    // SAFETY: rowMarks is a list of PlanRowMarks.
    unsafe {
        let marks = PgList::<pg_sys::PlanRowMark>::from_pg((*root).rowMarks);
        let Some(mark) = marks.iter_ptr().find(|mark| (**mark).rti == relid) else { return Ok(false) };
        if (*mark).strength == pg_sys::LockClauseStrength::LCS_NONE {
            return Ok(false);
        }
        if (*mark).waitPolicy != pg_sys::LockWaitPolicy::LockWaitBlock {
            return Err(Error::refused(
                coldfront_core::sqlstate::FEATURE_NOT_SUPPORTED,
                format!(
                    "coldfront: NOWAIT and SKIP LOCKED do not work on {relation}, whose rows have no locks of their own"
                ),
                "Use FOR UPDATE without them; it takes the table's write lock. See also lock_timeout.",
            ));
        }
        Ok(true)
    }
}

/// The columns that upper nodes and local clauses need. The plan's own target list may name more (a physical one names
/// all), which nobody reads.
unsafe fn outputs(
    rel: *mut pg_sys::RelOptInfo,
    relation: pg_sys::Oid,
    local: *mut pg_sys::List,
    is_target: bool,
    copies_rows: bool,
) -> Result<(Vec<Output>, bool)> {
    // SAFETY: valid nodes; the relation is locked by the planner, and closed again without releasing that lock.
    unsafe {
        let mut used: *mut pg_sys::Bitmapset = std::ptr::null_mut();
        pg_sys::pull_varattnos((*(*rel).reltarget).exprs.cast(), (*rel).relid, &raw mut used);
        pg_sys::pull_varattnos(local.cast(), (*rel).relid, &raw mut used);
        let opened = pg_sys::RelationIdGetRelation(relation);
        let offset = pg_sys::FirstLowInvalidHeapAttributeNumber;
        let whole_row = copies_rows || pg_sys::bms_is_member(-offset, used);
        let out = columns(opened, relation, |attribute| whole_row || pg_sys::bms_is_member(attribute - offset, used));
        pg_sys::RelationClose(opened);
        let ctid = pg_sys::bms_is_member(i32::from(pg_sys::SelfItemPointerAttributeNumber as i16) - offset, used);
        out.map(|outputs| (outputs, is_target || ctid))
    }
}

/// # Safety
/// An open relation, and its number.
pub unsafe fn all_columns(opened: pg_sys::Relation, relation: pg_sys::Oid) -> Result<Vec<Output>> {
    // SAFETY: the caller's promise.
    unsafe { columns(opened, relation, |_| true) }
}

/// The column of each key.
pub fn key_columns(relation: pg_sys::Oid, keys: &[PlannedKey]) -> Result<Vec<Output>> {
    // SAFETY: the planner has locked the relation, which is closed again without releasing that.
    unsafe {
        let opened = pg_sys::RelationIdGetRelation(relation);
        let one = |key: &PlannedKey| columns(opened, relation, |attribute| key.attribute() == Some(attribute as i16));
        let found: Result<Vec<Vec<Output>>> = keys.iter().map(one).collect();
        pg_sys::RelationClose(opened);
        found.map(|columns| columns.concat())
    }
}

/// The columns whose numbers are wanted.
///
/// # Safety
/// As for [`all_columns`].
unsafe fn columns(
    opened: pg_sys::Relation,
    relation: pg_sys::Oid,
    is_wanted: impl Fn(i32) -> bool,
) -> Result<Vec<Output>> {
    // SAFETY: the caller's promise.
    unsafe {
        let descriptor = (*opened).rd_att;
        let mut out = Vec::new();
        for i in 0..(*descriptor).natts {
            let attribute = crate::pg::compat::attribute(descriptor, i);
            if (*attribute).attisdropped || !is_wanted(i + 1) {
                continue;
            }
            let (name, typmod) = (catalog::text((*attribute).attname.data.as_ptr()), (*attribute).atttypmod);
            let ty = match column_type((*attribute).atttypid, typmod, relation, &name)? {
                ColumnType::Jsonb if catalog::is_nested(relation, (i + 1) as i16) => ColumnType::Nested,
                ty => ty,
            };
            out.push(Output::Column { attribute: (i + 1) as i16, ty, typmod, name });
        }
        Ok(out)
    }
}

/// `SELECT …` for the outputs of a base scan.
pub fn select_list(outputs: &[Output], with_row_ids: bool) -> String {
    let mut items: Vec<String> = outputs
        .iter()
        .map(|output| match output {
            Output::Column { ty, name, .. } => ty.to_wire(&quote::ident(name)),
            Output::Average { .. } => unreachable!("averages come from upper scans"),
        })
        .collect();
    if with_row_ids {
        items.extend(["filename".to_owned(), "file_row_number".to_owned()]);
    }
    if items.is_empty() {
        // The engine wants a column; PostgreSQL only counts the rows.
        items.push("TRUE".to_owned());
    }
    format!("SELECT {}", items.join(", "))
}
