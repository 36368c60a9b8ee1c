//! Finds out whether a role could look up the names in a statement.
//!
//! An owner has no access to the schemas of the parts. It can also lack access to its own schema, or to that of a type: a
//! restore grants those privileges last.

use std::ffi::{CString, c_char};

use pgrx::pg_sys::{self, NodeTag as Tag, Oid};

use crate::pg::{catalog, node};

/// Returns true for a utility statement too, because PostgreSQL does not analyze one before it runs.
///
/// # Safety
/// `text` is a C string.
pub unsafe fn are_visible_to(role: Oid, text: *const c_char) -> bool {
    // SAFETY: the parser runs no code, and returns a list of raw statements.
    unsafe {
        let statements =
            node::members::<pg_sys::RawStmt>(pg_sys::raw_parser(text, pg_sys::RawParseMode::RAW_PARSE_DEFAULT));
        let queries = statements.into_iter().map(|statement| (*statement).stmt).filter(|statement| {
            matches!((**statement).type_, Tag::T_SelectStmt | Tag::T_InsertStmt | Tag::T_UpdateStmt | Tag::T_DeleteStmt)
        });
        queries
            .flat_map(|query| node::raw_nodes(query))
            .filter_map(|found| schema_of(found))
            .all(|name| may_use(role, name))
    }
}

/// Returns the schema that qualifies the name in a raw node.
///
/// # Safety
/// The node is valid.
unsafe fn schema_of(found: *mut pg_sys::Node) -> Option<String> {
    // SAFETY: each cast follows a check of the tag, and a qualified name is a list of strings.
    unsafe {
        let name = match (*found).type_ {
            Tag::T_RangeVar => return Some(catalog::text((*found.cast::<pg_sys::RangeVar>()).schemaname)),
            Tag::T_TypeName => (*found.cast::<pg_sys::TypeName>()).names,
            Tag::T_FuncCall => (*found.cast::<pg_sys::FuncCall>()).funcname,
            Tag::T_A_Expr => (*found.cast::<pg_sys::A_Expr>()).name,
            Tag::T_CollateClause => (*found.cast::<pg_sys::CollateClause>()).collname,
            _ => return None,
        };
        node::members::<pg_sys::String>(name).iter().rev().nth(1).map(|schema| catalog::text((**schema).sval))
    }
}

fn may_use(role: Oid, schema: String) -> bool {
    let Some(schema) = CString::new(schema).ok().and_then(|name| catalog::schema_oid(&name)) else { return true };
    // SAFETY: the schema exists.
    unsafe {
        pg_sys::object_aclcheck(pg_sys::NamespaceRelationId, schema, role, pg_sys::ACL_USAGE.into())
            == pg_sys::AclResult::ACLCHECK_OK
    }
}
