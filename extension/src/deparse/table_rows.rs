//! Builds queries on the foreign table of a real table, which returns the rows of both its parts.

use pgrx::pg_sys::{self};

use crate::pg::{
    catalog,
    handles::{Rel, Stored as _},
    node,
    tree::{Builder, Step, Tree, Walk},
};

/// Returns a query on a relation with an empty select list. It needs no privileges, so its permission entry lasts only
/// until [`crate::pg::planner::call_next`] has planned it.
pub fn empty_query(_build: Builder<'_>, relation: pg_sys::Oid) -> Tree<'_, pg_sys::Query> {
    let lock = pg_sys::AccessShareLock as i32;
    // SAFETY: the relation is open while its entry is built, and stays locked. All nodes are new.
    unsafe {
        let (state, opened) = (pg_sys::make_parsestate(std::ptr::null_mut()), pg_sys::table_open(relation, lock));
        let item = pg_sys::addRangeTableEntryForRelation(state, opened, lock, std::ptr::null_mut(), false, true);
        (*(*item).p_perminfo).requiredPerms = 0;
        pg_sys::table_close(opened, pg_sys::NoLock as i32);
        let query = node::make::<pg_sys::Query>();
        ((*query).commandType, (*query).canSetTag) = (pg_sys::CmdType::CMD_SELECT, true);
        ((*query).rtable, (*query).rteperminfos) = ((*state).p_rtable, (*state).p_rteperminfos);
        (*query).jointree = pg_sys::makeFromExpr(node::list([node::table_ref(1)]), std::ptr::null_mut());
        Tree::new(query)
    }
}

/// Returns a reference to a column of the foreign table in [`empty_query`], if it exists.
pub fn column<'a>(build: Builder<'a>, foreign_table: pg_sys::Oid, name: &str) -> Option<Tree<'a, pg_sys::Var>> {
    let number = catalog::column_number(foreign_table, &std::ffi::CString::new(name).ok()?)?;
    Some(build.column(1, foreign_table, number))
}

/// Returns the output that takes the place of a dropped column.
pub fn dropped_column(build: Builder<'_>) -> Tree<'_> {
    build.null(pg_sys::INT4OID, -1, pg_sys::InvalidOid)
}

/// Appends an item to a select list.
pub fn select<'a>(query: Tree<'a, pg_sys::Query>, expression: Tree<'a>, name: &str) {
    let entry = query.builder().target(expression, query.target_list().len() as i16 + 1, name);
    // SAFETY: the new entry has the next position, so all references to the others stay valid.
    unsafe { (*query.as_ptr()).targetList = pg_sys::lappend(query.target_list().as_ptr(), entry.as_ptr().cast()) };
}

/// Returns a query with one output for each attribute of a table, or `None` if the foreign table lacks a column.
pub fn query<'a>(build: Builder<'a>, table: Rel<'_>, foreign_table: pg_sys::Oid) -> Option<Tree<'a, pg_sys::Query>> {
    let query = empty_query(build, foreign_table);
    for attribute in table.descriptor().attributes() {
        let name = catalog::name(&attribute.attname);
        let expression = match attribute.attisdropped {
            true => dropped_column(build),
            false if !attribute.is_stored() => virtual_column(build, table, attribute.attnum, foreign_table)?,
            false => column(build, foreign_table, &name).filter(|var| var.vartype() == attribute.atttypid)?.node(),
        };
        select(query, expression, &name);
    }
    Some(query)
}

/// Computes a virtual column from the columns of the foreign table. Returns `None` if it needs a system column.
fn virtual_column<'a>(build: Builder<'a>, table: Rel<'_>, number: i16, foreign_table: pg_sys::Oid) -> Option<Tree<'a>> {
    let expression = generation_expression(build, table, number);
    for var in expression.own_nodes::<pg_sys::Var>() {
        let name = (var.varattno() > 0).then(|| catalog::column_name(table.oid(), var.varattno()))?;
        let stored = column(build, foreign_table, &name).filter(|stored| stored.vartype() == var.vartype())?;
        // SAFETY: the expression is a new copy, and both references have the same type.
        unsafe { *var.as_ptr() = *stored.as_ptr() };
    }
    Some(expression)
}

/// Returns the expression of a generated column for range table entry 1, with the collation of the column.
pub fn generation_expression<'a>(_build: Builder<'a>, table: Rel<'_>, number: i16) -> Tree<'a> {
    let collation = table.descriptor().column(number).attcollation;
    // SAFETY: a generated column has an expression, which is parsed into the builder's memory context.
    unsafe {
        let found = pg_sys::build_column_default(table.as_ptr(), number.into());
        if collation == pg_sys::InvalidOid || collation == pg_sys::exprCollation(found) {
            return Tree::new(found);
        }
        let collated = node::make::<pg_sys::CollateExpr>();
        ((*collated).arg, (*collated).collOid, (*collated).location) = (found.cast(), collation, -1);
        Tree::new(collated.cast())
    }
}

/// Whether a policy of row security applies to cold rows anywhere in a query.
pub fn has_policies(query: Tree<pg_sys::Query>) -> bool {
    let is_restricted =
        |entry: Tree<pg_sys::RangeTblEntry>| entry.relkind() == b'f' && !entry.security_quals().is_empty();
    query.has_query(|inner| inner.rtable().iter().any(is_restricted))
}

/// Whether an expression uses a column of the range table entry `index` whose number passes a test, also in a subquery.
pub fn uses_column<'a>(expression: impl Walk<'a>, index: i32, test: impl Fn(i16) -> bool) -> bool {
    expression.walk(|found, depth| match found.downcast::<pg_sys::Var>() {
        Some(var) if (var.varno(), var.varlevelsup()) == (index, depth) && test(var.varattno()) => Step::Found,
        _ => Step::Into,
    })
}

/// Makes an entry a subquery. Like that of a view, it keeps its relation for privileges, locks and invalidation.
///
/// # Safety
/// `rows` is the query that replaces the entry's relation.
pub unsafe fn replace<'a>(entry: Tree<'a, pg_sys::RangeTblEntry>, rows: Tree<'a, pg_sys::Query>) {
    // SAFETY: the query has the columns of the relation, and nothing else uses the entry during the change.
    let fields = unsafe { &mut *entry.as_ptr() };
    (fields.rtekind, fields.relkind) = (pg_sys::RTEKind::RTE_SUBQUERY, b'v' as std::ffi::c_char);
    (fields.subquery, fields.inh) = (rows.as_ptr(), false);
    name_new_columns(entry, rows);
    if let Some(alias) = entry.alias() {
        pass_alias_down(alias, rows);
    }
}

/// Gives the tables below a replaced entry its alias. EXPLAIN shows only their names, so the two sides of a self-join
/// could otherwise not be told apart.
fn pass_alias_down(alias: Tree<pg_sys::Alias>, rows: Tree<pg_sys::Query>) {
    for entry in rows.rtable().iter() {
        if let Some(tier) = entry.subquery() {
            pass_alias_down(alias, tier);
            continue;
        }
        let columns = entry.alias().map_or(std::ptr::null_mut(), |own| own.colnames().as_ptr());
        // SAFETY: the entry is new and has a reference name. It keeps the columns of its own alias, which may be the mark
        // of `restrict_to_hot_rows`.
        unsafe {
            let entry = &mut *entry.as_ptr();
            entry.alias = pg_sys::makeAlias((*alias.as_ptr()).aliasname, columns);
            (*entry.eref).aliasname = (*entry.alias).aliasname;
        }
    }
}

/// Names the columns that a table has gained since a stored query on it was parsed.
pub fn name_new_columns(entry: Tree<pg_sys::RangeTblEntry>, rows: Tree<pg_sys::Query>) {
    for output in rows.target_list().iter().skip(entry.column_names().len()) {
        add_name(entry.eref().expect("an entry has a reference name"), &output.resname().unwrap_or_default());
    }
}

fn add_name(alias: Tree<pg_sys::Alias>, name: &str) {
    // SAFETY: the list holds String nodes, and the name is copied.
    unsafe {
        let name = pg_sys::makeString(node::c_string(name));
        (*alias.as_ptr()).colnames = pg_sys::lappend(alias.colnames().as_ptr(), name.cast());
    }
}

/// Restricts the entry of a table that is tiered by rows to its hot tier. The mark is an alias that names more columns
/// than the entry has. No statement can do that, and the mark survives when a query is copied or serialized.
pub fn restrict_to_hot_rows(entry: Tree<pg_sys::RangeTblEntry>) {
    let alias = entry.eref().expect("an entry has a reference name").copy();
    add_name(alias, "hot");
    // SAFETY: the alias is new, and the entry keeps its columns.
    unsafe { ((*entry.as_ptr()).alias, (*entry.as_ptr()).inh) = (alias.as_ptr(), false) };
}

/// Restricts some partitions of a table to their hot tiers. PostgreSQL gives each partition an alias of its own, so the mark
/// of the table lists them, for [`restricts_partition`].
pub fn restrict_partitions(entry: Tree<pg_sys::RangeTblEntry>, partitions: &[pg_sys::Oid]) {
    let alias = entry.eref().expect("an entry has a reference name").copy();
    add_name(alias, &partitions.iter().fold(String::from("hot "), |mark, it| format!("{mark}{} ", it.to_u32())));
    // SAFETY: the alias is new, and the entry keeps its columns.
    unsafe { (*entry.as_ptr()).alias = alias.as_ptr() };
}

pub fn restricts_partition(entry: Tree<pg_sys::RangeTblEntry>, partition: pg_sys::Oid) -> bool {
    let mark = entry.alias().filter(|_| entry.relkind() == b'p' && has_only_hot_rows(entry));
    mark.and_then(|it| it.colnames().last()).is_some_and(|it| it.sval().contains(&format!(" {} ", partition.to_u32())))
}

pub fn has_only_hot_rows(entry: Tree<pg_sys::RangeTblEntry>) -> bool {
    entry.alias().is_some_and(|alias| alias.colnames().len() > entry.column_names().len())
}
