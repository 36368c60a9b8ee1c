//! COPY FROM into a view: PostgreSQL's COPY runs on its base table, which is opened by OID.
//!
//! Users have no access to the schema of that table. As for INSERT, the user needs privileges on the view, and its owner on
//! the table.

use std::{ffi::c_char, ptr::null_mut};

use pgrx::{pg_guard, pg_sys};

use crate::{
    error::Error,
    pg::{catalog, node},
};

unsafe extern "C-unwind" {
    /// `commands/copy.h`, without the guard of the generated binding, which drops fields such as the constraint's name.
    fn CopyFrom(state: pg_sys::CopyFromState) -> u64;
}

/// A COPY whose privileges on the view have been checked.
#[derive(Clone, Copy)]
#[repr(C)]
pub struct CopyCold {
    /// A private copy of the statement, with the table's column names.
    pub statement: *mut pg_sys::CopyStmt,
    pub view: pg_sys::Oid,
    pub table: pg_sys::Oid,
}

/// Runs the COPY and returns the number of rows.
///
/// # Safety
/// No frame between here and PostgreSQL holds a value with a destructor: an error leaves by a long jump.
pub unsafe fn run(copy: CopyCold, query_string: *const c_char) -> u64 {
    let mut relation = null_mut();
    // SAFETY: `begin` opens the relation and the state, and `end` closes them; an abort releases both.
    unsafe {
        let state = begin(copy, query_string, &raw mut relation);
        let rows = CopyFrom(state);
        end(state, relation);
        rows
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn begin(
    copy: CopyCold,
    query_string: *const c_char,
    opened: *mut pg_sys::Relation,
) -> pg_sys::CopyFromState {
    // SAFETY: the statement is a CopyStmt; the range table has the one locked entry that CopyFrom expects.
    unsafe {
        pg_sys::PreventCommandIfReadOnly(c"COPY FROM".as_ptr());
        let (statement, lock) = (&*copy.statement, pg_sys::RowExclusiveLock as i32);
        let relation = pg_sys::table_open(copy.table, lock);
        *opened = relation;
        let parse = pg_sys::make_parsestate(null_mut());
        (*parse).p_sourcetext = query_string;
        let alias = pg_sys::makeAlias((*statement.relation).relname, null_mut());
        let item = pg_sys::addRangeTableEntryForRelation(parse, relation, lock, alias, false, false);
        let permissions = (*item).p_perminfo;
        (*permissions).requiredPerms = pg_sys::ACL_INSERT.into();
        (*permissions).checkAsUser = catalog::owner(copy.view);
        for column in node::integers(pg_sys::CopyGetAttnums((*relation).rd_att, relation, statement.attlist)) {
            let member = column - pg_sys::FirstLowInvalidHeapAttributeNumber;
            (*permissions).insertedCols = pg_sys::bms_add_member((*permissions).insertedCols, member);
        }
        pg_sys::addNSItemToQuery(parse, item, false, true, true);
        let filter = filter(parse, statement.whereClause, copy.table);
        pg_sys::ExecCheckPermissions((*parse).p_rtable, (*parse).p_rteperminfos, true);
        let pg_sys::CopyStmt { filename, is_program, attlist, options, .. } = *statement;
        pg_sys::BeginCopyFrom(parse, relation, filter.cast(), filename, is_program, None, attlist, options)
    }
}

/// The WHERE clause as a list of executable conditions.
unsafe fn filter(parse: *mut pg_sys::ParseState, clause: *mut pg_sys::Node, table: pg_sys::Oid) -> *mut pg_sys::List {
    if clause.is_null() {
        return null_mut();
    }
    // SAFETY: the clause is a raw expression, and the table is the only one in the namespace.
    unsafe {
        let clause = pg_sys::transformExpr(parse, clause, pg_sys::ParseExprKind::EXPR_KIND_COPY_WHERE);
        let clause = pg_sys::coerce_to_boolean(parse, clause, c"WHERE".as_ptr());
        pg_sys::assign_expr_collations(parse, clause);
        // The filter runs before these columns have values.
        for column in node::members::<pg_sys::Var>(pg_sys::pull_var_clause(clause, 0)) {
            let number = (*column).varattno;
            if number < 0 || number > 0 && catalog::is_generated(table, number) {
                let message = "generated and system columns are not supported in COPY FROM WHERE conditions";
                Error::value("42P10", message).raise();
            }
        }
        pg_sys::make_ands_implicit(pg_sys::eval_const_expressions(null_mut(), clause).cast())
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn end(state: pg_sys::CopyFromState, relation: pg_sys::Relation) {
    // SAFETY: `begin` opened both; the lock stays until the transaction ends.
    unsafe {
        pg_sys::EndCopyFrom(state);
        pg_sys::table_close(relation, pg_sys::NoLock as i32);
    }
}
