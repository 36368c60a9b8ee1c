//! Turns calls of `coldfront.as_of()` and `coldfront.at_snapshot()` in FROM into scans of the table.
//!
//! A call becomes the range table entry that a view of the foreign table would have, so privileges, locks and
//! pushdown work as for the table itself. The time or snapshot, called the point, is stored as the TABLESAMPLE argument
//! of the foreign table. The planner processes that like any expression, but leaves its use to the wrapper. The parser
//! rejects TABLESAMPLE on foreign tables, so it cannot mean anything else.

use coldfront_core::sqlstate;
use pgrx::{
    pg_guard,
    pg_sys::{self, RTEKind},
};

use super::{table_rows, template::Piece};
use crate::{
    catalog::{real_tables, table::Table},
    error::{Error, OrRaise, Result},
    pg::{
        catalog::{self, ColdTable},
        config, functions,
        handles::Rel,
        locks, node, privilege, syscache,
        tree::{Builder, Step, Tree, Walk},
    },
};

/// Returns the registry entry of a table.
pub fn registered(view: pg_sys::Oid) -> Result<Table> {
    Table::find_as(view, b"vpr").ok_or_else(|| {
        let name =
            if catalog::relation_kind(view) == 0 { "the argument".into() } else { catalog::qualified_name(view) };
        Error::refused(
            "42809",
            format!("coldfront: {name} is not an Iceberg table"),
            "Name the table as in coldfront.snapshots('orders') or coldfront.as_of(NULL::orders, now()).",
        )
    })
}

/// Returns the registry entry of a table whose past states are complete.
pub fn decoupled(view: pg_sys::Oid) -> Result<Table> {
    match registered(view)? {
        entry if entry.has_hot_table() || entry.keeps_hot_rows() => Err(Error::refused(
            sqlstate::FEATURE_NOT_SUPPORTED,
            format!(
                "coldfront: cannot use past states of tiered table {}, because they lack its hot rows",
                entry.relation()
            ),
            "Use point-in-time recovery, or read a snapshot of the cold tier with coldfront.query().",
        )),
        entry => entry.require_converted().map(|()| entry),
    }
}

/// Returns the point at which an entry reads its table, if it reads a past state.
pub fn point(entry: Tree<pg_sys::RangeTblEntry>) -> Option<Tree> {
    // Only `replace` gives a foreign table a sampling clause, which has one argument.
    let clause = entry.tablesample().filter(|_| entry.relkind() == b'f')?;
    Some(clause.args().at(0))
}

/// Returns the placeholder for a past state whose point is the run-time value with the index `value`.
pub fn piece(cold: &ColdTable, point: Tree, value: usize) -> Piece {
    let is_time = point.type_oid() == pg_sys::TIMESTAMPTZOID;
    Piece::Past { table: cold.table.clone(), relation: cold.relation.clone(), value, is_time }
}

/// A cheap test of whether a query may have a function in FROM.
pub fn may_have_calls(query: Tree<pg_sys::Query>) -> bool {
    query.has_sub_links()
        || !query.cte_list().is_empty()
        || query.rtable().iter().any(|entry| {
            entry.rtekind() == RTEKind::RTE_FUNCTION
                || entry.rtekind() == RTEKind::RTE_SUBQUERY && may_have_calls(entry.expect_subquery())
        })
}

/// Replaces the calls in a statement. The result must be passed to [`end`] after planning.
///
/// A past state may violate constraints that were added later, so constraint exclusion is off until then.
#[pg_guard]
pub extern "C-unwind" fn begin(statement: Tree<pg_sys::Query>) -> i32 {
    let mut reads_past = false;
    statement.for_each_query(|query| {
        for (entry, index) in query.rtable().iter().zip(1..) {
            reads_past |= point(entry).is_some();
            if let Some(call) = replaceable_call(entry) {
                replace(query, entry, index, call);
            }
        }
    });
    if !reads_past {
        return 0;
    }
    config::begin_settings([(c"constraint_exclusion", c"off")])
}

/// Restores the setting that [`begin`] changed.
pub fn end(level: i32) {
    if level > 0 {
        config::end_settings(level);
    }
}

/// Any other call runs the function's body, which repeats the call in a form that is replaced.
fn replaceable_call(entry: Tree<pg_sys::RangeTblEntry>) -> Option<Tree<pg_sys::FuncExpr>> {
    if entry.rtekind() != RTEKind::RTE_FUNCTION || entry.funcordinality() {
        return None;
    }
    let [function] = entry.functions().exactly()?;
    let call = function.funcexpr().downcast::<pg_sys::FuncExpr>()?;
    let id = call.funcid();
    (id.to_u32() >= pg_sys::FirstNormalObjectId
        && matches!(&*functions::name(id), "as_of" | "at_snapshot")
        && functions::schema_name(id) == "coldfront"
        && functions::argument_types(id).len() == 2
        && functions::may_execute(id)
        && !call.has_volatile_functions())
    .then_some(call)
}

fn replace(query: Tree<pg_sys::Query>, entry: Tree<pg_sys::RangeTblEntry>, index: i32, call: Tree<pg_sys::FuncExpr>) {
    let view = syscache::read(call.funcresulttype(), |ty: &pg_sys::FormData_pg_type| ty.typrelid)
        .unwrap_or(pg_sys::InvalidOid);
    locks::relation_to_read(view);
    let cold = decoupled(view).or_raise().cold();
    let rows = catalog::with_relation(view, pg_sys::NoLock, |opened| match real_tables::is_real(opened) {
        true => real_rows(query.builder(), opened, cold).or_raise(),
        false => query.builder().view_query(opened),
    });
    let point = call.args().at(1).as_ptr();
    // SAFETY: the rows are new and have the result type of the call, whose entry they take over.
    unsafe {
        pg_sys::AcquireRewriteLocks(rows.as_ptr(), true, false);
        pg_sys::IncrementVarSublevelsUp(point, 1, 0);
        let clause = node::make::<pg_sys::TableSampleClause>();
        (*clause).tsmhandler = call.funcid();
        (*clause).args = node::list([point]);
        let table = rows.rtable().iter().find(|table| table.relid() == cold);
        (*table.expect("the query reads the foreign table").as_ptr()).tablesample = clause;
        (*rows.as_ptr()).hasSubLinks |= pg_sys::checkExprHasSubLink(point);

        (*entry.as_ptr()).functions = std::ptr::null_mut();
        (*entry.as_ptr()).relid = view;
        (*entry.as_ptr()).rellockmode = pg_sys::AccessShareLock as i32;
        table_rows::replace(entry, rows);
        let access = pg_sys::addRTEPermissionInfo(&raw mut (*query.as_ptr()).rteperminfos, entry.as_ptr());
        (*access).requiredPerms = pg_sys::ACL_SELECT.into();
        for attribute in selected_columns(query, index) {
            let member = attribute - pg_sys::FirstLowInvalidHeapAttributeNumber;
            (*access).selectedCols = pg_sys::bms_add_member((*access).selectedCols, member);
        }
    }
    // The planner would deny access in a message that calls a table a view.
    if privilege::lacks_select(query, entry) {
        privilege::deny(view);
    }
}

fn real_rows<'a>(build: Builder<'a>, table: Rel<'_>, cold: pg_sys::Oid) -> Result<Tree<'a, pg_sys::Query>> {
    let (id, rows) = (table.oid(), table_rows::query(build, table, cold));
    // The plan may be cached for other users, so it must not depend on whom the policies restrict.
    rows.filter(|_| !table.class().relrowsecurity).ok_or_else(|| {
        let cause = if table.class().relrowsecurity { "row security" } else { "a virtual column that uses tableoid" };
        let message =
            format!("coldfront: cannot read past states of {}, because it has {cause}", catalog::qualified_name(id));
        Error::refused(
            sqlstate::FEATURE_NOT_SUPPORTED,
            message,
            "An administrator can read a snapshot with coldfront.query().",
        )
    })
}

/// Returns the columns of a range table entry that a query uses, which the parser records only for relations.
fn selected_columns(query: Tree<pg_sys::Query>, index: i32) -> Vec<i32> {
    let entries = query.rtable();
    let (mut columns, mut pending) = (Vec::new(), vec![(Some(query.node()), 1)]);
    while let Some((tree, own_depth)) = pending.pop() {
        tree.walk(|found, depth| {
            // A join lists all of its columns. They count only if a Var refers to them.
            if entries.iter().any(|entry| entry.joinaliasvars().node() == Some(found)) {
                return Step::Past;
            }
            if let Some(var) = found.downcast::<pg_sys::Var>()
                && var.varlevelsup() + own_depth == depth
            {
                let attribute = i32::from(var.varattno());
                if var.varno() == index {
                    columns.push(attribute);
                }
                let aliases = query.entry(var.varno()).joinaliasvars().iter().zip(1..);
                pending.extend(aliases.filter(|(_, at)| [0, *at].contains(&attribute)).map(|(alias, _)| (alias, 0)));
            }
            Step::Into
        });
    }
    columns
}
