//! Prepares PostgreSQL's COPY FROM to read from a callback, which its own entry point cannot do.

use std::{ffi::c_char, ptr::null_mut};

use pgrx::{pg_guard, pg_sys};

use crate::{
    error::Error,
    pg::{catalog, node, privilege, tree::Tree},
};

unsafe extern "C-unwind" {
    /// `commands/copy.h`, without the guard of the generated binding, which drops fields such as the constraint's name.
    pub fn CopyFrom(state: pg_sys::CopyFromState) -> u64;
}

/// A COPY FROM and its locked table.
#[derive(Clone, Copy)]
pub struct Target<'a> {
    /// A private copy of the statement.
    pub statement: Tree<'a, pg_sys::CopyStmt>,
    pub table: pg_sys::Oid,
}

#[pg_guard]
pub unsafe extern "C-unwind" fn begin(
    copy: *const Target,
    source: pg_sys::copy_data_source_cb,
    query_string: *const c_char,
    opened: *mut pg_sys::Relation,
) -> pg_sys::CopyFromState {
    // SAFETY: the statement is a CopyStmt; the range table has the one locked entry that CopyFrom expects.
    unsafe {
        let copy = *copy;
        let (statement, lock) = (&*copy.statement.as_ptr(), pg_sys::RowExclusiveLock as i32);
        let relation = pg_sys::table_open(copy.table, lock);
        *opened = relation;
        if !(*relation).rd_islocaltemp {
            pg_sys::PreventCommandIfReadOnly(c"COPY FROM".as_ptr());
        }
        let parse = pg_sys::make_parsestate(null_mut());
        (*parse).p_sourcetext = query_string;
        let alias = pg_sys::makeAlias((*statement.relation).relname, null_mut());
        let item = pg_sys::addRangeTableEntryForRelation(parse, relation, lock, alias, false, false);
        let permissions = (*item).p_perminfo;
        (*permissions).requiredPerms = pg_sys::ACL_INSERT.into();
        for column in node::integers(pg_sys::CopyGetAttnums((*relation).rd_att, relation, statement.attlist)) {
            let member = column - pg_sys::FirstLowInvalidHeapAttributeNumber;
            (*permissions).insertedCols = pg_sys::bms_add_member((*permissions).insertedCols, member);
        }
        pg_sys::addNSItemToQuery(parse, item, false, true, true);
        let filter = filter(parse, statement.whereClause, copy.table);
        pg_sys::ExecCheckPermissions((*parse).p_rtable, (*parse).p_rteperminfos, true);
        if privilege::has_row_security(copy.table, (*permissions).checkAsUser) {
            let message = "COPY FROM not supported with row-level security";
            Error::refused("0A000", message, "Use INSERT statements instead.").raise();
        }
        let pg_sys::CopyStmt { filename, is_program, attlist, options, .. } = *statement;
        pg_sys::BeginCopyFrom(parse, relation, filter.cast(), filename, is_program, source, attlist, options)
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
pub unsafe extern "C-unwind" fn end(state: pg_sys::CopyFromState, relation: pg_sys::Relation) {
    // SAFETY: `begin` opened both; the lock stays until the transaction ends.
    unsafe {
        pg_sys::EndCopyFrom(state);
        pg_sys::table_close(relation, pg_sys::NoLock as i32);
    }
}
