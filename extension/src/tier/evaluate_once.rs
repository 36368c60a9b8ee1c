//! What a statement computes once, although each of its parts contains it: sub-selects and items of FROM that call volatile
//! functions, lock rows, or may choose other rows the next time. They become entries of the WITH clause, which the parts read.
//!
//! A sub-select that depends on the row it stands by is computed for each row, and each row is in one part only.

use pgrx::{is_a, pg_sys};

use super::{
    parts::{self, Names, Part},
    quals,
    view::Tiered,
};
use crate::{
    error::{Error, Result},
    pg::{
        compat,
        node::{self, Step},
    },
};

const REMEDY: &str = "Compute it first, in a WITH clause or a temporary table, and read it from there.";

/// Takes out of an UPDATE or DELETE what it computes once, and returns the entries of the WITH clause.
///
/// # Safety
/// A statement on a tiered relation that is going to be cut into parts.
pub unsafe fn of_statement(query: *mut pg_sys::Query, tiered: &Tiered, names: &mut Names) -> Result<Vec<Part>> {
    // SAFETY: the caller's promise.
    unsafe {
        let mut parts = items_of_from(query, names, &|what, remedy| tiered.refused(what, remedy))?;
        for list in [(*query).targetList.cast(), (*query).jointree.cast(), (*query).returningList.cast()] {
            of_sub_selects(query, list, tiered, names, &mut parts)?;
        }
        refuse_volatile_choices((*query).jointree.cast(), (*query).resultRelation, tiered)?;
        Ok(parts)
    }
}

/// The same for its items of FROM alone. `refused` makes an error of what does not work and the remedy.
///
/// # Safety
/// A statement that is going to be cut into parts.
pub unsafe fn items_of_from(
    query: *mut pg_sys::Query,
    names: &mut Names,
    refused: &dyn Fn(&str, &str) -> Error,
) -> Result<Vec<Part>> {
    // SAFETY: the caller's promise.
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
                let what = "an item of FROM that calls volatile functions or locks rows, and depends on another item, \
                            does not work";
                return Err(refused(what, REMEDY));
            }
            if names_whole_row(query, i as i32 + 1) {
                let what = "the whole row of an item of FROM that calls volatile functions or locks rows does not work";
                return Err(refused(what, "Name its columns."));
            }
            let (name, part) = entry_of_with(query, node::copy(entry), names);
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

/// A volatile condition on other relations than the target chooses rows of those, and would choose anew in each part.
unsafe fn refuse_volatile_choices(tree: *mut pg_sys::Node, target: i32, tiered: &Tiered) -> Result<()> {
    // SAFETY: tags are checked before the casts; a join tree of FromExprs, JoinExprs and references.
    unsafe {
        let (inner, condition) =
            if let Some(from) = node::cast::<pg_sys::FromExpr, _>(tree, pg_sys::NodeTag::T_FromExpr) {
                (node::members::<pg_sys::Node>((*from).fromlist), (*from).quals)
            } else if let Some(join) = node::cast::<pg_sys::JoinExpr, _>(tree, pg_sys::NodeTag::T_JoinExpr) {
                (vec![(*join).larg, (*join).rarg], (*join).quals)
            } else {
                return Ok(());
            };
        for term in node::members::<pg_sys::Node>(pg_sys::make_ands_implicit(condition.cast())) {
            let relations = pg_sys::pull_varnos(std::ptr::null_mut(), term);
            let is_choice = !relations.is_null() && !pg_sys::bms_is_member(target, relations);
            if is_choice && pg_sys::contain_volatile_functions(term) {
                let what = "a volatile condition on other relations than the one that is changed does not work";
                return Err(tiered.refused(what, REMEDY));
            }
        }
        inner.into_iter().try_for_each(|tree| refuse_volatile_choices(tree, target, tiered))
    }
}

/// Whether an item of FROM is read as a whole row of a named type: as an entry of a WITH clause it has no such type.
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

/// The same for the RETURNING clause of an INSERT, whose source is one part as it is.
///
/// # Safety
/// As for [`of_statement`].
pub unsafe fn of_returning(query: *mut pg_sys::Query, tiered: &Tiered, names: &mut Names) -> Result<Vec<Part>> {
    let mut parts = Vec::new();
    // SAFETY: the caller's promise.
    unsafe { of_sub_selects(query, (*query).returningList.cast(), tiered, names, &mut parts)? };
    Ok(parts)
}

/// What an item of FROM computes, if it is not a relation.
unsafe fn source(entry: *mut pg_sys::RangeTblEntry) -> *mut pg_sys::Node {
    // SAFETY: each kind has its field.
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
    // SAFETY: an expression, a list of them or a Query.
    unsafe { pg_sys::contain_volatile_functions(source) || locks_rows(source) }
}

/// Whether a query may answer otherwise when it is asked again: which rows a LIMIT leaves, and what some aggregates and window
/// functions make of rows, depends on an order that nobody promises.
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

/// Sub-selects of an expression, of a list of them, or of a join tree.
unsafe fn of_sub_selects(
    query: *mut pg_sys::Query,
    expression: *mut pg_sys::Node,
    tiered: &Tiered,
    names: &mut Names,
    parts: &mut Vec<Part>,
) -> Result<()> {
    // SAFETY: the links are those of the query; what they point to is changed in place.
    unsafe {
        let mut links: Vec<*mut pg_sys::SubLink> = Vec::new();
        node::walk(expression, &mut |found, _| {
            links.extend(node::cast::<pg_sys::SubLink, _>(found, pg_sys::NodeTag::T_SubLink));
            if is_a(found, pg_sys::NodeTag::T_Query) { Step::Past } else { Step::Into }
        });
        for link in links {
            let inner: *mut pg_sys::Query = (*link).subselect.cast();
            let is_required = is_computed_once(inner.cast());
            if !is_required && !depends_on_order(inner.cast()) {
                continue;
            }
            if pg_sys::contain_vars_of_level(inner.cast(), 1) {
                if !is_required || is_computed_by_row(inner) {
                    continue;
                }
                let what = "a sub-select that depends on the row, and has in it another one that calls volatile functions, \
                            or locks rows, does not work";
                return Err(tiered.refused(what, REMEDY));
            }
            let entry: *mut pg_sys::RangeTblEntry = node::make(pg_sys::NodeTag::T_RangeTblEntry);
            (*entry).rtekind = pg_sys::RTEKind::RTE_SUBQUERY;
            (*entry).subquery = inner;
            (*entry).inFromCl = true;
            let columns =
                node::members::<pg_sys::TargetEntry>((*inner).targetList).into_iter().filter(|t| !(**t).resjunk);
            let labels = columns.enumerate().map(|(i, column)| {
                let name = (*column).resname;
                pg_sys::makeString(if name.is_null() { node::c_string(&format!("column{}", i + 1)) } else { name })
            });
            (*entry).eref = pg_sys::makeAlias(c"once".as_ptr(), node::list(labels));
            let (name, part) = entry_of_with(query, entry, names);
            let columns = node::members::<pg_sys::TargetEntry>((*part.query).targetList);
            (*link).subselect = parts::read(&name, &columns, &parts::all(&columns), 1).cast();
            parts.push(part);
        }
        Ok(())
    }
}

/// Whether a sub-select that depends on the row has what is volatile at its own level, and locks nothing.
unsafe fn is_computed_by_row(inner: *mut pg_sys::Query) -> bool {
    // SAFETY: a Query.
    unsafe {
        let has_volatile_query = node::walk(inner.cast(), &mut |found, queries| match queries > 0
            && is_a(found, pg_sys::NodeTag::T_Query)
        {
            true if pg_sys::contain_volatile_functions(found) => Step::Found,
            true => Step::Past,
            false => Step::Into,
        });
        !has_volatile_query && !locks_rows(inner.cast())
    }
}

/// `SELECT` of all columns of a range table entry of the query, as an entry of its WITH clause.
unsafe fn entry_of_with(
    query: *mut pg_sys::Query,
    entry: *mut pg_sys::RangeTblEntry,
    names: &mut Names,
) -> (String, Part) {
    // SAFETY: fresh nodes.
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
