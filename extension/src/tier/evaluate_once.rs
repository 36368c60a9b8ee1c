//! Hoists the FROM items that must be evaluated only once out of a statement that is split into parts.
//! These call volatile functions, lock rows or have a nondeterministic result. Each becomes a WITH query that all parts
//! read.

use pgrx::pg_sys;

use super::{
    parts::{self, Names, Part},
    quals,
};
use crate::{
    error::{Error, Result},
    pg::{
        compat,
        node::{self, Step},
    },
};

const REMEDY: &str = "Compute the rows first, in a WITH query or a temporary table.";

/// Hoists such items, and returns the new WITH queries. `refused` builds an error from a message and a hint.
///
/// # Safety
/// `query` is a valid data-modifying query that is about to be split into parts.
pub unsafe fn hoist_from_items(
    query: *mut pg_sys::Query,
    names: &mut Names,
    refused: &dyn Fn(&str, &str) -> Error,
) -> Result<Vec<Part>> {
    // SAFETY: `query` is a valid query tree.
    unsafe {
        let mut parts = Vec::new();
        for (i, entry) in node::members::<pg_sys::RangeTblEntry>((*query).rtable).into_iter().enumerate() {
            let source = source(entry);
            if source.is_null() {
                continue;
            }
            let is_required = is_computed_once(source);
            if !is_required && !depends_on_order(source) {
                continue;
            }
            let levels = i32::from((*entry).rtekind == pg_sys::RTEKind::RTE_SUBQUERY);
            let depends = pg_sys::contain_vars_of_level(source, levels);
            if !is_required && (depends || names_whole_row(query, i as i32 + 1)) {
                continue;
            }
            if depends {
                let what = "a volatile or row-locking FROM item that refers to another FROM item is not supported";
                return Err(refused(what, REMEDY));
            }
            if names_whole_row(query, i as i32 + 1) {
                let what = "a whole-row reference to a volatile or row-locking FROM item is not supported";
                return Err(refused(what, "List the columns individually."));
            }
            let (name, part) = as_cte(query, node::copy(entry), names);
            let columns = node::members::<pg_sys::TargetEntry>((*part.query).targetList);
            let reference = parts::reference(&name, &columns, 0);
            (*reference).alias = (*entry).alias;
            (*reference).eref = (*entry).eref;
            *entry = *reference;
            parts.push(part);
        }
        Ok(parts)
    }
}

/// Whether a FROM item has a whole-row reference with a named row type, which it would lose as a WITH query.
unsafe fn names_whole_row(query: *mut pg_sys::Query, varno: i32) -> bool {
    // SAFETY: the tag is checked before the cast.
    unsafe {
        node::walk(query.cast(), &mut |found, queries| {
            let Some(var) = node::cast::<pg_sys::Var, _>(found, pg_sys::NodeTag::T_Var) else { return Step::Into };
            let is_one = (*var).varno == varno
                && (*var).varlevelsup + 1 == queries
                && (*var).varattno == 0
                && (*var).vartype != pg_sys::RECORDOID;
            if is_one { Step::Found } else { Step::Past }
        })
    }
}

/// Returns the query or expressions of a FROM item, or null for a relation.
unsafe fn source(entry: *mut pg_sys::RangeTblEntry) -> *mut pg_sys::Node {
    // SAFETY: `entry` is valid, and only the field for its kind is read.
    unsafe {
        match (*entry).rtekind {
            pg_sys::RTEKind::RTE_SUBQUERY => (*entry).subquery.cast(),
            pg_sys::RTEKind::RTE_FUNCTION => (*entry).functions.cast(),
            pg_sys::RTEKind::RTE_VALUES => (*entry).values_lists.cast(),
            pg_sys::RTEKind::RTE_TABLEFUNC => (*entry).tablefunc.cast(),
            _ => std::ptr::null_mut(),
        }
    }
}

unsafe fn is_computed_once(source: *mut pg_sys::Node) -> bool {
    // SAFETY: `source` is a valid expression, expression list or query.
    unsafe { pg_sys::contain_volatile_functions(source) || locks_rows(source) }
}

/// Whether a query might return a different result when it is run again. LIMIT, DISTINCT ON, some aggregates and window
/// functions depend on a row order that is not guaranteed.
unsafe fn depends_on_order(tree: *mut pg_sys::Node) -> bool {
    // SAFETY: the tag is checked before the cast.
    unsafe {
        node::walk(tree, &mut |found, _| match node::cast::<pg_sys::Query, _>(found, pg_sys::NodeTag::T_Query) {
            Some(query) => {
                let chooses =
                    !(*query).limitCount.is_null() || !(*query).limitOffset.is_null() || (*query).hasDistinctOn;
                if chooses || (*query).hasAggs || (*query).hasWindowFuncs { Step::Found } else { Step::Into }
            }
            None => Step::Into,
        })
    }
}

unsafe fn locks_rows(tree: *mut pg_sys::Node) -> bool {
    // SAFETY: the tag is checked before the cast.
    unsafe {
        node::walk(tree, &mut |found, _| match node::cast::<pg_sys::Query, _>(found, pg_sys::NodeTag::T_Query) {
            Some(query) if !(*query).rowMarks.is_null() => Step::Found,
            _ => Step::Into,
        })
    }
}

/// Builds a WITH query that selects all columns of a range table entry.
unsafe fn as_cte(query: *mut pg_sys::Query, entry: *mut pg_sys::RangeTblEntry, names: &mut Names) -> (String, Part) {
    // SAFETY: the inputs are valid nodes, and each new node is allocated with the tag of its type.
    unsafe {
        (*entry).lateral = false;
        let out = parts::select_from(entry);
        // Privileges on a view are checked where the view is read.
        if (*entry).perminfoindex != 0 {
            let info = node::copy(pg_sys::getRTEPermissionInfo((*query).rteperminfos, entry));
            (*out).rteperminfos = node::list([info]);
            (*entry).perminfoindex = 1;
        }
        let (labels, columns) = compat::expand(entry, 1);
        let columns = node::members::<pg_sys::Expr>(columns).into_iter().zip(node::members::<pg_sys::String>(labels));
        (*out).targetList = node::list(
            columns
                .enumerate()
                .map(|(i, (column, label))| pg_sys::makeTargetEntry(column, i as i16 + 1, (*label).sval, false)),
        );
        (*out).hasSubLinks = (*query).hasSubLinks;
        quals::lift_cte_references(out);
        let name = names.make("once");
        (name.clone(), Part::source(name, out))
    }
}
