//! Builds queries on the foreign table of a real table, which returns the rows of both its parts.

use pgrx::pg_sys::{self};

use crate::{
    catalog::real_tables,
    pg::{catalog, compat, node},
};

/// Returns a query on a relation with an empty select list. It needs no privileges, so its permission entry lasts only
/// until [`crate::pg::planner::call_next`] has planned it.
pub fn empty_query(relation: pg_sys::Oid) -> *mut pg_sys::Query {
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
        query
    }
}

/// Returns a reference to a column of the foreign table in [`empty_query`], if it exists.
pub fn column(foreign_table: pg_sys::Oid, name: &str) -> Option<*mut pg_sys::Var> {
    let number = catalog::column_number(foreign_table, &std::ffi::CString::new(name).ok()?)?;
    Some(node::column(1, foreign_table, number))
}

/// Returns the output that takes the place of a dropped column.
pub fn dropped_column() -> *mut pg_sys::Expr {
    // SAFETY: the type exists.
    unsafe { pg_sys::makeNullConst(pg_sys::INT4OID, -1, pg_sys::InvalidOid).cast() }
}

/// Appends an item to a select list.
///
/// # Safety
/// Both nodes are valid.
pub unsafe fn select(query: *mut pg_sys::Query, expression: *mut pg_sys::Expr, name: &str) {
    // SAFETY: the target list is NIL or a list of pointers.
    unsafe {
        let number = (*query).targetList.as_ref().map_or(0, |list| list.length) + 1;
        let entry = pg_sys::makeTargetEntry(expression, number as i16, node::c_string(name), false);
        (*query).targetList = pg_sys::lappend((*query).targetList, entry.cast());
    }
}

/// Returns a query with one output for each attribute of a table, or `None` if the foreign table lacks a column.
///
/// # Safety
/// The table is open.
pub unsafe fn query(table: pg_sys::Relation, foreign_table: pg_sys::Oid) -> Option<*mut pg_sys::Query> {
    let query = empty_query(foreign_table);
    // SAFETY: the descriptor is valid while the table is open.
    unsafe {
        for at in 0..(*(*table).rd_att).natts {
            let attribute = &*compat::attribute((*table).rd_att, at);
            let name = catalog::text(attribute.attname.data.as_ptr());
            let expression = match attribute.attisdropped {
                true => dropped_column(),
                false => column(foreign_table, &name).filter(|var| (**var).vartype == attribute.atttypid)?.cast(),
            };
            select(query, expression, &name);
        }
    }
    Some(query)
}

/// Makes the query of a view select from the foreign table instead of the base table, with the same privileges. That saves a
/// level of subquery. Returns `None`, and changes nothing, unless the query only selects columns.
///
/// # Safety
/// The query is valid, and its relations are locked.
pub unsafe fn bypass_base_table(query: *mut pg_sys::Query, foreign_table: pg_sys::Oid) -> Option<()> {
    // SAFETY: the query has one entry, which is a relation with its permission entry, and each output is a column of it.
    unsafe {
        let [entry] = node::members::<pg_sys::RangeTblEntry>((*query).rtable)[..] else { return None };
        ((*(*query).jointree).quals.is_null()
            && (*query).havingQual.is_null()
            && real_tables::is_base_table((*entry).relid))
        .then_some(())?;
        let cold = empty_query(foreign_table);
        let targets = node::members::<pg_sys::TargetEntry>((*query).targetList);
        let counterpart = |target: &*mut pg_sys::TargetEntry| {
            let var = &*node::cast::<pg_sys::Var>((**target).expr)?;
            (var.varlevelsup == 0 && var.varattno > 0).then_some(())?;
            column(foreign_table, &catalog::column_name((*entry).relid, var.varattno))
                .filter(|cold| (**cold).vartype == var.vartype)
        };
        let columns = targets.iter().map(counterpart).collect::<Option<Vec<_>>>()?;
        let (former, access) = (
            &*pg_sys::getRTEPermissionInfo((*query).rteperminfos, entry),
            &mut *node::members::<pg_sys::RTEPermissionInfo>((*cold).rteperminfos)[0],
        );
        (access.requiredPerms, access.checkAsUser) = (former.requiredPerms, former.checkAsUser);
        for (target, column) in targets.into_iter().zip(columns) {
            let member = i32::from((*column).varattno) - pg_sys::FirstLowInvalidHeapAttributeNumber;
            ((*target).expr, access.selectedCols) =
                (column.cast(), pg_sys::bms_add_member(access.selectedCols, member));
        }
        ((*query).rtable, (*query).rteperminfos) = ((*cold).rtable, (*cold).rteperminfos);
        Some(())
    }
}

/// Makes an entry a subquery. Like that of a view, it keeps its relation for privileges, locks and invalidation.
///
/// # Safety
/// `rows` is the query that replaces the entry's relation.
pub unsafe fn replace(entry: *mut pg_sys::RangeTblEntry, rows: *mut pg_sys::Query) {
    // SAFETY: both nodes are valid.
    unsafe {
        ((*entry).rtekind, (*entry).relkind) = (pg_sys::RTEKind::RTE_SUBQUERY, b'v' as std::ffi::c_char);
        ((*entry).subquery, (*entry).inh) = (rows, false);
        name_new_columns(entry, rows);
    }
}

/// Names the columns that a table has gained since a stored query on it was parsed.
///
/// # Safety
/// `rows` is the query that replaces the entry's relation.
pub unsafe fn name_new_columns(entry: *mut pg_sys::RangeTblEntry, rows: *mut pg_sys::Query) {
    // SAFETY: an entry has an alias with a list of String nodes, and each output has a name.
    unsafe {
        let names = &mut (*(*entry).eref).colnames;
        let known = node::members::<pg_sys::Node>(*names).len();
        for output in node::members::<pg_sys::TargetEntry>((*rows).targetList).into_iter().skip(known) {
            *names = pg_sys::lappend(*names, pg_sys::makeString((*output).resname).cast());
        }
    }
}

fn length(names: *mut pg_sys::List) -> i32 {
    // SAFETY: the list is NIL or valid.
    unsafe { names.as_ref().map_or(0, |list| list.length) }
}

/// Restricts the entry of a table that is tiered by rows to its hot tier. The mark is an alias that names more columns than the entry has. No statement can do that, and the mark survives
/// when a query is copied or serialized.
pub fn restrict_to_hot_rows(entry: &mut pg_sys::RangeTblEntry) {
    // SAFETY: every entry has a reference name, of which only a copy is changed.
    unsafe {
        entry.alias = node::copy(entry.eref);
        let extra = pg_sys::makeString(node::c_string("hot"));
        (*entry.alias).colnames = pg_sys::lappend((*entry.alias).colnames, extra.cast());
    }
    entry.inh = false;
}

pub fn has_only_hot_rows(entry: &pg_sys::RangeTblEntry) -> bool {
    // SAFETY: an entry with an alias has a reference name too.
    unsafe { entry.alias.as_ref().is_some_and(|alias| length(alias.colnames) > length((*entry.eref).colnames)) }
}
