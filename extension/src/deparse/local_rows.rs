//! Row sources that stay in PostgreSQL: functions in FROM, VALUES lists, and subqueries that read no table or have a
//! small LIMIT. PostgreSQL evaluates each to an array of rows when the scan starts, and sends the rows to the engine.

use coldfront_core::types::ColumnType;
use pgrx::pg_sys::{self};

use super::{
    expression::{Shippable, not_shippable},
    inspect,
    raising::{self, Values},
    statement::{Column, Statement},
    template::{Piece, Template},
};
use crate::{
    convert::target::Target,
    engine::row_batches::RowBatches,
    error::Result,
    pg::{
        expressions::may_raise,
        io, node,
        tree::{Kind, Step, Tree, Walk},
    },
};

/// A source with a higher row estimate is not worth sending.
const ROWS_MAX: f64 = 1_000_000.0;
/// The highest LIMIT of a subquery that reads tables.
const LIMIT_MAX: i64 = 10_000;

impl<'a> Statement<'a> {
    /// Deparses a function or VALUES list in FROM.
    pub fn local_entry(
        &mut self,
        entry: Tree<'a, pg_sys::RangeTblEntry>,
        index: i32,
        at: usize,
    ) -> Shippable<(Template, Vec<Column>)> {
        let content = match entry.rtekind() {
            pg_sys::RTEKind::RTE_VALUES => entry.values_lists().node(),
            _ => entry.functions().node(),
        };
        self.check_content(self.levels[at].query, entry, content)?;
        self.local_rows(entry, Some(&self.used_columns(self.levels[at].query, index)))
    }

    /// Deparses a subquery in FROM that has a small LIMIT, such as the top groups in a linguistic order.
    pub fn limited_entry(
        &mut self,
        entry: Tree<'a, pg_sys::RangeTblEntry>,
        index: i32,
        at: usize,
    ) -> Option<(Template, Vec<Column>)> {
        let query = entry.expect_subquery();
        let limit = self.constant_count(inspect::row_count(query.limit_count()).ok()?).ok()???;
        let offset = self.constant_count(inspect::row_count(query.limit_offset()).ok()?).ok()??;
        let has_obstacle = query.walk(|found, queries| {
            let inner = found.downcast::<pg_sys::Query>();
            let reads_outer_with = |entry: Tree<pg_sys::RangeTblEntry>| {
                entry.rtekind() == pg_sys::RTEKind::RTE_CTE && entry.ctelevelsup() >= queries
            };
            let is_obstacle = |inner: Tree<pg_sys::Query>| {
                !inner.row_marks().is_empty() || inner.rtable().iter().any(reads_outer_with)
            };
            if inner.is_some_and(is_obstacle) { Step::Found } else { Step::Into }
        });
        // PostgreSQL's plan might not run the subquery at all, so it must not be able to fail.
        let is_safe = self.options.may_read_tiers
            && (0..=LIMIT_MAX).contains(&limit)
            && offset.is_none_or(|offset| offset >= 0)
            && query.limit_option() == pg_sys::LimitOption::LIMIT_OPTION_COUNT
            && !has_obstacle
            && !self.shape.keeps_order(query)
            && query.outer_references() == 0
            && !query.has_volatile_functions()
            && !raising::may_raise(query.node(), Values::Examined);
        is_safe.then(|| self.local_rows(entry, Some(&self.used_columns(self.levels[at].query, index))).ok())?
    }

    /// Deparses a subquery that reads no table.
    pub fn local_query(&mut self, query: Tree<'a, pg_sys::Query>) -> Shippable<(Template, Vec<Column>)> {
        let entry = query.builder().subquery_entry(query);
        self.check_content(query, entry, Some(query.node()))?;
        self.local_rows(entry, None)
    }

    /// Checks that a source in `query` reads no table, and may be evaluated in advance.
    fn check_content(
        &self,
        query: Tree<'a, pg_sys::Query>,
        entry: Tree<'a, pg_sys::RangeTblEntry>,
        content: Option<Tree<'a>>,
    ) -> Shippable<()> {
        if reads_anything(content) || content.has_volatile_functions() {
            return not_shippable("a function or VALUES list that is volatile or depends on other rows");
        }
        if self.shape.is_guarded(query) && content.is_some_and(may_raise) {
            return not_shippable("a function in a subquery that OR or CASE may skip");
        }
        if self.estimate_rows(entry, content) > ROWS_MAX {
            return not_shippable("a function or VALUES list with too many estimated rows");
        }
        Ok(())
    }

    /// Registers a row source as a run-time value. `used` lists the columns that are read; `None` means all.
    fn local_rows(
        &mut self,
        entry: Tree<'a, pg_sys::RangeTblEntry>,
        used: Option<&[i16]>,
    ) -> Shippable<(Template, Vec<Column>)> {
        let (mut sent, mut values, mut columns) = (Vec::new(), Vec::new(), Vec::new());
        for column in entry.columns(1) {
            let Some(var) = column.downcast::<pg_sys::Var>() else {
                // The column has been dropped from the result type of a function.
                columns.push(Column::stored(ColumnType::Int4));
                continue;
            };
            let ty = ColumnType::from_postgres(var.vartype().to_u32(), var.vartypmod());
            let is_used = used.is_none_or(|used| used.contains(&var.varattno()));
            if is_used {
                let ty = ty.ok().filter(|ty| is_exact(*ty));
                let Some(ty) = ty else {
                    return not_shippable("an unsupported column type in a function or VALUES list");
                };
                sent.push((format!("c{}", var.varattno()), ty));
                values.push(var.copy().node());
            }
            // Unused columns are never referenced, so any type will do.
            columns.push(Column::stored(ty.unwrap_or(ColumnType::Int4)));
        }
        if sent.is_empty() {
            sent.push(("c0".to_owned(), ColumnType::Bool));
            values.push(entry.builder().boolean(true));
        }
        // SAFETY: the columns are those of the entry, with the index 1.
        self.values.push(unsafe { rows_as_array(entry, values) });
        self.has_new_sub_selects = true;
        Ok((Template::from(Piece::Rows { value: self.values.len() - 1, columns: sent }), columns))
    }

    /// Estimates the number of rows in a source.
    fn estimate_rows(&self, entry: Tree<'a, pg_sys::RangeTblEntry>, content: Option<Tree<'a>>) -> f64 {
        if entry.rtekind() == pg_sys::RTEKind::RTE_VALUES {
            return entry.values_lists().len() as f64;
        }
        let mut rows = 1.0_f64;
        content.walk(|found, _| {
            if let Some(call) = found.downcast::<pg_sys::FuncExpr>()
                && call.funcretset()
            {
                rows = rows.max(found.rows_returned(self.root));
            }
            Step::Into
        });
        rows
    }
}

/// Sends an array of rows to the engine, and returns the input and a query that reads it.
///
/// # Safety
/// `rows` is a non-null array of records whose fields match `columns`.
pub unsafe fn send(rows: pg_sys::Datum, columns: &[(String, ColumnType)]) -> Result<(u64, String)> {
    let target = |(attribute, (name, ty)): (i16, &(String, ColumnType))| Target::new(attribute, *ty, name.clone());
    let mut batches = RowBatches::new((1..).zip(columns).map(target).collect(), false);
    // SAFETY: `rows` is a non-null array of records whose fields match `columns`.
    unsafe {
        for row in io::array_elements(rows).into_iter().flatten() {
            batches.add_values(|attribute| io::column_of_row(row, attribute))?;
        }
    }
    Ok((batches.input, batches.into_query()?))
}

/// Whether the engine receives each value of a type unchanged. An infinite date or timestamp causes a fallback.
fn is_exact(ty: ColumnType) -> bool {
    use ColumnType::*;
    matches!(ty, Bool | Int2 | Int4 | Int8 | Uuid | Text | Bytea | Date | Timestamp | Timestamptz)
}

/// Whether a tree depends on a table, an outer query or another plan node.
fn reads_anything(content: Option<Tree>) -> bool {
    content.walk(|found, queries| {
        let is_outside = match found.kind() {
            Kind::Var(var) => var.varlevelsup() >= queries,
            Kind::Aggref(call) => call.agglevelsup() >= queries,
            Kind::GroupingFunc(call) => call.agglevelsup() >= queries,
            Kind::Param(param) => param.paramkind() != pg_sys::ParamKind::PARAM_EXTERN,
            Kind::Query(query) => {
                let reads = |entry: Tree<pg_sys::RangeTblEntry>| match entry.rtekind() {
                    pg_sys::RTEKind::RTE_RELATION | pg_sys::RTEKind::RTE_NAMEDTUPLESTORE => true,
                    pg_sys::RTEKind::RTE_CTE => entry.ctelevelsup() > queries,
                    _ => entry.relid() != pg_sys::InvalidOid,
                };
                query.command_type() != pg_sys::CmdType::CMD_SELECT || query.rtable().iter().any(reads)
            }
            _ => false,
        };
        if is_outside { Step::Found } else { Step::Into }
    })
}

/// Builds `ARRAY(SELECT ROW(columns) FROM entry)`.
///
/// # Safety
/// The columns refer to the entry with the index 1.
unsafe fn rows_as_array<'a>(entry: Tree<'a, pg_sys::RangeTblEntry>, columns: Vec<Tree<'a>>) -> Tree<'a> {
    let (build, entry) = (entry.builder(), entry.copy().as_ptr());
    let targets = build.list([build.target(build.row(columns), 1, "row")]);
    // SAFETY: only the copy of the entry and the new query are modified, and that query has one output.
    unsafe {
        // The privileges on a view are checked through the range table of the pushed-down query.
        ((*entry).lateral, (*entry).perminfoindex) = (false, 0);
        let query = select_from(entry);
        (*query).targetList = targets.as_ptr();
        build.sub_link(pg_sys::SubLinkType::ARRAY_SUBLINK, None, Tree::new(query))
    }
}

/// `SELECT FROM entry`, without a target list.
///
/// # Safety
/// `entry` is a valid range table entry that no other query holds.
pub unsafe fn select_from(entry: *mut pg_sys::RangeTblEntry) -> *mut pg_sys::Query {
    // SAFETY: the nodes are new, and the join tree refers to the only entry.
    unsafe {
        let from = node::make::<pg_sys::FromExpr>();
        (*from).fromlist = node::list([node::table_ref(1)]);
        let query = node::make::<pg_sys::Query>();
        (*query).commandType = pg_sys::CmdType::CMD_SELECT;
        (*query).canSetTag = true;
        (*query).rtable = node::list([entry]);
        (*query).jointree = from;
        query
    }
}
