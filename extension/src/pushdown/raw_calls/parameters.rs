//! Declares a parameter as `jsonb` if the analyzer has inferred `duckdb.row` or `duckdb.value`, which no driver can bind.

use std::{ffi::c_void, ptr::null_mut};

use pgrx::{
    pg_guard,
    pg_sys::{self, Node, Oid},
};

use super::operands::{cast, jsonb_type};
use crate::pg::{internals::VarParamState, node, tree::Tree};

/// EXPLAIN (GENERIC_PLAN) infers the types of its parameters in local variables. They are gone after the analysis, although
/// the parser's state still points to them. No client binds those parameters anyway.
fn explains_generic_plan(statement: Tree<pg_sys::Query>) -> bool {
    let explain = statement.utility_stmt().and_then(Tree::downcast::<pg_sys::ExplainStmt>);
    let options = explain.into_iter().flat_map(|explain| explain.options());
    options.filter(|option| option.defname() == "generic_plan").any(|option| option.is_true())
}

/// # Safety
/// `parser` has just analyzed `statement`, which is the whole statement and not a query within it.
pub unsafe fn declare_as_jsonb(parser: *mut pg_sys::ParseState, statement: Tree<pg_sys::Query>) {
    if explains_generic_plan(statement) {
        return;
    }
    let statement = statement.as_ptr();
    // SAFETY: the state is read only if the hook is the one that PostgreSQL installs together with it. Its
    // variables then belong to a caller of the analysis.
    unsafe {
        let Some(hook) = (*parser).p_coerce_param_hook else { return };
        let mut model = pg_sys::ParseState::default();
        pg_sys::ffi::pg_guard_ffi_boundary(|| setup_parse_variable_parameters(&raw mut model, null_mut(), null_mut()));
        if !model.p_coerce_param_hook.is_some_and(|own| std::ptr::fn_addr_eq(own, hook)) {
            return;
        }
        let (state, mut is_changed) = (&*(*parser).p_ref_hook_state.cast::<VarParamState>(), false);
        for declared in (0..*state.count as usize).map(|at| (*state.types).add(at)) {
            if let Some(jsonb) = jsonb_type(*declared) {
                (*declared, is_changed) = (jsonb, true);
            }
        }
        if is_changed {
            let utility = (*statement).utilityStmt;
            convert(
                if utility.is_null() { statement } else { pg_sys::UtilityContainsQuery(utility) }.cast(),
                null_mut(),
            );
        }
    }
}

unsafe extern "C-unwind" {
    fn setup_parse_variable_parameters(parser: *mut pg_sys::ParseState, types: *mut *mut Oid, count: *mut i32);
}

#[pg_guard]
unsafe extern "C-unwind" fn convert(found: *mut Node, context: *mut c_void) -> *mut Node {
    // SAFETY: the parser owns the tree, and each cast follows a check of the tag.
    unsafe {
        if let Some(query) = node::cast::<pg_sys::Query>(found) {
            pg_sys::query_tree_mutator_impl(query, Some(convert), context, pg_sys::QTW_DONT_COPY_QUERY as i32).cast()
        } else if let Some(inferred) = node::cast::<pg_sys::Param>(found)
            && (*inferred).paramkind == pg_sys::ParamKind::PARAM_EXTERN
            && let Some(jsonb) = jsonb_type((*inferred).paramtype)
        {
            let declared = node::copy(inferred);
            (*declared).paramtype = jsonb;
            cast(Tree::new(declared).node(), (*inferred).paramtype).as_ptr()
        } else {
            pg_sys::expression_tree_mutator_impl(found, Some(convert), context)
        }
    }
}
