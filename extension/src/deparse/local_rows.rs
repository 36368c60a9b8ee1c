//! Row sources that stay in PostgreSQL: functions in FROM, VALUES lists, and subqueries that read no table or have a
//! small LIMIT. PostgreSQL evaluates each to an array of rows when the scan starts, and sends the rows to the engine.

use coldfront_core::types::ColumnType;
use pgrx::pg_sys::{self, NodeTag as Tag};

use super::{
    expression::{Shippable, not_shippable},
    inspect,
    raising::{self, Values},
    statement::{Column, ColumnScale, Statement},
    template::{Piece, Template},
};
use crate::{
    convert::target::Target,
    engine::row_batches::RowBatches,
    error::Result,
    pg::{
        compat,
        expressions::may_raise,
        io,
        node::{self, Step},
    },
};

/// A source with a higher row estimate is not worth sending.
const ROWS_MAX: f64 = 1_000_000.0;
/// The highest LIMIT of a subquery that reads tables.
const LIMIT_MAX: i64 = 10_000;

impl Statement {
    /// Deparses a function or VALUES list in FROM.
    ///
    /// # Safety
    /// `entry` is the valid range table entry `index` of the query at level `at`.
    pub unsafe fn local_entry(
        &mut self,
        entry: *mut pg_sys::RangeTblEntry,
        index: i32,
        at: usize,
    ) -> Shippable<(Template, Vec<Column>)> {
        // SAFETY: `entry` is the valid range table entry `index` of the query at level `at`.
        unsafe {
            let content: *mut pg_sys::List = match (*entry).rtekind {
                pg_sys::RTEKind::RTE_VALUES => (*entry).values_lists,
                _ => (*entry).functions,
            };
            self.check_content(self.levels[at].query, entry, content.cast())?;
            self.local_rows(entry, Some(&self.used_columns(self.levels[at].query, index)))
        }
    }

    /// Deparses a subquery in FROM that has a small LIMIT, such as the top groups in a linguistic order.
    ///
    /// # Safety
    /// `entry` is the valid subquery entry `index` of the query at level `at`.
    pub unsafe fn limited_entry(
        &mut self,
        entry: *mut pg_sys::RangeTblEntry,
        index: i32,
        at: usize,
    ) -> Option<(Template, Vec<Column>)> {
        // SAFETY: the subquery is valid, and each cast follows a check of the tag.
        unsafe {
            let query = (*entry).subquery;
            let limit = self.constant_count(inspect::row_count((*query).limitCount).ok()?).ok()???;
            let offset = self.constant_count(inspect::row_count((*query).limitOffset).ok()?).ok()??;
            let has_obstacle = node::walk(query.cast(), &mut |found, queries| {
                let inner = node::cast::<pg_sys::Query>(found);
                let reads_outer_with = |entry: *mut pg_sys::RangeTblEntry| {
                    (*entry).rtekind == pg_sys::RTEKind::RTE_CTE && (*entry).ctelevelsup >= queries
                };
                let is_obstacle = |inner: *mut pg_sys::Query| {
                    !(*inner).rowMarks.is_null() || node::members((*inner).rtable).into_iter().any(reads_outer_with)
                };
                if inner.is_some_and(is_obstacle) { Step::Found } else { Step::Into }
            });
            // PostgreSQL's plan might not run the subquery at all, so it must not be able to fail.
            let is_safe = self.options.may_read_tiers
                && (0..=LIMIT_MAX).contains(&limit)
                && offset.is_none_or(|offset| offset >= 0)
                && (*query).limitOption == pg_sys::LimitOption::LIMIT_OPTION_COUNT
                && !has_obstacle
                && !self.shape.keeps_order(query)
                && node::outer_references(query) == 0
                && !pg_sys::contain_volatile_functions(query.cast())
                && !raising::may_raise(query.cast(), Values::Examined);
            is_safe.then(|| self.local_rows(entry, Some(&self.used_columns(self.levels[at].query, index))).ok())?
        }
    }

    /// Deparses a subquery that reads no table.
    ///
    /// # Safety
    /// `query` is a valid query tree.
    pub unsafe fn local_query(&mut self, query: *mut pg_sys::Query) -> Shippable<(Template, Vec<Column>)> {
        // SAFETY: `query` is valid, and the new range table entry wraps it.
        unsafe {
            let entry = node::subquery_entry(query);
            self.check_content(query, entry, query.cast())?;
            self.local_rows(entry, None)
        }
    }

    /// Checks that a source in `query` reads no table, and may be evaluated in advance.
    unsafe fn check_content(
        &self,
        query: *mut pg_sys::Query,
        entry: *mut pg_sys::RangeTblEntry,
        content: *mut pg_sys::Node,
    ) -> Shippable<()> {
        // SAFETY: `entry` and its `content` are valid.
        unsafe {
            if reads_anything(content) || pg_sys::contain_volatile_functions(content) {
                return not_shippable("a function or VALUES list that is volatile or depends on other rows");
            }
            if self.shape.is_guarded(query) && may_raise(content) {
                return not_shippable("a function in a subquery that OR or CASE may skip");
            }
            if self.estimate_rows(entry, content) > ROWS_MAX {
                return not_shippable("a function or VALUES list with too many estimated rows");
            }
        }
        Ok(())
    }

    /// Registers a row source as a run-time value. `used` lists the columns that are read; `None` means all.
    unsafe fn local_rows(
        &mut self,
        entry: *mut pg_sys::RangeTblEntry,
        used: Option<&[i16]>,
    ) -> Shippable<(Template, Vec<Column>)> {
        // SAFETY: `entry` is valid, and the new nodes are built from copies.
        unsafe {
            let (_, vars) = compat::expand(entry, 1);
            let (mut sent, mut values, mut columns) = (Vec::new(), Vec::new(), Vec::new());
            for var in node::members::<pg_sys::Var>(vars) {
                let ty = ColumnType::from_postgres((*var).vartype.to_u32(), (*var).vartypmod);
                let is_used = used.is_none_or(|used| used.contains(&(*var).varattno));
                if is_used {
                    let ty = ty.ok().filter(|ty| is_exact(*ty));
                    let Some(ty) = ty else {
                        return not_shippable("an unsupported column type in a function or VALUES list");
                    };
                    sent.push((format!("c{}", (*var).varattno), ty));
                    values.push(node::copy(var).cast::<pg_sys::Node>());
                }
                // Unused columns are never referenced, so any type will do.
                columns.push(Column { ty: ty.unwrap_or(ColumnType::Int4), display_scale: ColumnScale::Fixed });
            }
            if sent.is_empty() {
                sent.push(("c0".to_owned(), ColumnType::Bool));
                values.push(pg_sys::makeBoolConst(true, false));
            }
            self.values.push(rows_as_array(entry, values));
            self.has_new_sub_selects = true;
            Ok((Template(vec![Piece::Rows { value: self.values.len() - 1, columns: sent }]), columns))
        }
    }

    /// Estimates the number of rows in a source.
    unsafe fn estimate_rows(&self, entry: *mut pg_sys::RangeTblEntry, content: *mut pg_sys::Node) -> f64 {
        // SAFETY: `entry` and its `content` are valid. Each cast follows a check of the node tag.
        unsafe {
            if (*entry).rtekind == pg_sys::RTEKind::RTE_VALUES {
                return node::members::<pg_sys::List>((*entry).values_lists).len() as f64;
            }
            let mut rows = 1.0_f64;
            node::walk(content, &mut |found, _| {
                if let Some(call) = node::cast::<pg_sys::FuncExpr>(found)
                    && (*call).funcretset
                {
                    rows = rows.max(self.rows_returned(found));
                }
                Step::Into
            });
            rows
        }
    }
}

/// Sends an array of rows to the engine, and returns a query that reads them.
///
/// # Safety
/// `rows` is a non-null array of records whose fields match `columns`.
pub unsafe fn send(rows: pg_sys::Datum, columns: &[(String, ColumnType)]) -> Result<String> {
    let target =
        |(attribute, (name, ty)): (i16, &(String, ColumnType))| Target { attribute, ty: *ty, name: name.clone() };
    let mut batches = RowBatches::new((1..).zip(columns).map(target).collect(), false);
    // SAFETY: `rows` is a non-null array of records whose fields match `columns`.
    unsafe {
        for row in io::array_elements(rows).into_iter().flatten() {
            batches.add_values(|attribute| io::column_of_row(row, attribute))?;
        }
    }
    batches.into_query()
}

/// Whether the engine receives each value of a type unchanged. An infinite date or timestamp causes a fallback.
fn is_exact(ty: ColumnType) -> bool {
    use ColumnType::*;
    matches!(ty, Bool | Int2 | Int4 | Int8 | Uuid | Text | Bytea | Date | Timestamp | Timestamptz)
}

/// Whether a tree depends on a table, an outer query or another plan node.
unsafe fn reads_anything(content: *mut pg_sys::Node) -> bool {
    // SAFETY: `content` is a valid tree. Each cast follows a check of the node tag.
    unsafe {
        node::walk(content, &mut |found, queries| {
            let is_outside = match (*found).type_ {
                Tag::T_Var => (*found.cast::<pg_sys::Var>()).varlevelsup >= queries,
                Tag::T_Aggref => (*found.cast::<pg_sys::Aggref>()).agglevelsup >= queries,
                Tag::T_GroupingFunc => (*found.cast::<pg_sys::GroupingFunc>()).agglevelsup >= queries,
                Tag::T_Param => (*found.cast::<pg_sys::Param>()).paramkind != pg_sys::ParamKind::PARAM_EXTERN,
                Tag::T_Query => {
                    let query = found.cast::<pg_sys::Query>();
                    let reads = |entry: *mut pg_sys::RangeTblEntry| match (*entry).rtekind {
                        pg_sys::RTEKind::RTE_RELATION | pg_sys::RTEKind::RTE_NAMEDTUPLESTORE => true,
                        pg_sys::RTEKind::RTE_CTE => (*entry).ctelevelsup > queries,
                        _ => (*entry).relid != pg_sys::InvalidOid,
                    };
                    (*query).commandType != pg_sys::CmdType::CMD_SELECT
                        || node::members::<pg_sys::RangeTblEntry>((*query).rtable).into_iter().any(reads)
                }
                _ => false,
            };
            if is_outside { Step::Found } else { Step::Into }
        })
    }
}

/// Builds `ARRAY(SELECT ROW(columns) FROM entry)`.
unsafe fn rows_as_array(entry: *mut pg_sys::RangeTblEntry, columns: Vec<*mut pg_sys::Node>) -> *mut pg_sys::Node {
    // SAFETY: `entry` is valid, and only its copy and new nodes are modified.
    unsafe {
        let entry = node::copy(entry);
        // The privileges on a view are checked through the range table of the pushed-down query.
        ((*entry).lateral, (*entry).perminfoindex) = (false, 0);
        let row = node::row(columns);
        let query = select_from(entry);
        (*query).targetList = node::list([pg_sys::makeTargetEntry(row.cast(), 1, node::c_string("row"), false)]);
        let link = node::make::<pg_sys::SubLink>();
        (*link).subLinkType = pg_sys::SubLinkType::ARRAY_SUBLINK;
        (*link).subselect = query.cast();
        (*link).location = -1;
        link.cast()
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
