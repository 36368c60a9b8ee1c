//! Assembles a statement from parts. Each part becomes a WITH query, and a SELECT runs them, totals their row counts
//! and returns their RETURNING rows. Other modules decide what the parts do.

use std::ffi::c_char;

use pgrx::pg_sys;

use super::quals;
use crate::pg::{catalog, node};

/// Generates names for parts. WITH queries are resolved by name, so these must differ from the user's.
pub struct Names {
    prefix: String,
    taken: Vec<String>,
}

impl Names {
    /// Names that begin with `prefix` for entries of the WITH clause of `query`.
    ///
    /// # Safety
    /// `query` is a Query.
    pub unsafe fn new(query: *mut pg_sys::Query, prefix: String) -> Self {
        // SAFETY: `query` is valid, and `cteList` holds CommonTableExpr nodes.
        let taken = unsafe {
            node::members::<pg_sys::CommonTableExpr>((*query).cteList)
                .into_iter()
                .map(|cte| catalog::text((*cte).ctename))
                .collect()
        };
        Self { prefix, taken }
    }

    /// Returns an unused name that includes `label`.
    pub fn make(&mut self, label: &str) -> String {
        let mut name = format!("{} {label}", self.prefix);
        while self.taken.contains(&name) {
            name.push('\'');
        }
        self.taken.push(name.clone());
        name
    }
}

/// All columns, with their names.
///
/// # Safety
/// `columns` is a target list.
pub unsafe fn all(columns: &[*mut pg_sys::TargetEntry]) -> Vec<Returned> {
    // SAFETY: each element of `columns` is a valid TargetEntry.
    columns.iter().enumerate().map(|(column, c)| Returned { column, name: unsafe { (**c).resname } }).collect()
}

/// The parts of a statement, in order; each reads only those before it.
pub type Parts = Vec<Part>;

/// An entry of the WITH clause.
pub struct Part {
    pub name: String,
    pub query: *mut pg_sys::Query,
    /// The columns for the statement's RETURNING list. Only parts that have them add to the row count.
    pub returned: Option<Vec<Returned>>,
    /// The number of references to this part.
    pub readers: i32,
}

/// A RETURNING column, with its zero-based position in the part's output.
#[derive(Clone, Copy)]
pub struct Returned {
    pub column: usize,
    pub name: *mut c_char,
}

impl Part {
    /// Creates a part that adds to the row count and returns all its columns.
    ///
    /// # Safety
    /// `query` changes data and has RETURNING.
    pub unsafe fn result(name: String, query: *mut pg_sys::Query) -> Self {
        // SAFETY: `query` is a valid query tree.
        let returned = unsafe { all(&columns_of(query)) };
        Self { name, query, returned: Some(returned), readers: 1 }
    }

    /// Creates a part that other parts read.
    pub fn source(name: String, query: *mut pg_sys::Query) -> Self {
        Self { name, query, returned: None, readers: 2 }
    }
}

/// Builds a range table entry for a WITH query that is defined `levels` query levels up.
///
/// # Safety
/// `columns` are the output columns of that WITH query.
pub unsafe fn reference(name: &str, columns: &[*mut pg_sys::TargetEntry], levels: u32) -> *mut pg_sys::RangeTblEntry {
    // SAFETY: the entry is newly allocated, and `columns` holds valid TargetEntry nodes.
    unsafe {
        let entry: *mut pg_sys::RangeTblEntry = node::make(pg_sys::NodeTag::T_RangeTblEntry);
        (*entry).rtekind = pg_sys::RTEKind::RTE_CTE;
        (*entry).ctename = node::c_string(name);
        (*entry).ctelevelsup = levels;
        (*entry).inFromCl = true;
        (*entry).coltypes = types(columns);
        (*entry).coltypmods = typmods(columns);
        (*entry).colcollations = collations(columns);
        let names = node::list(columns.iter().map(|c| pg_sys::makeString((**c).resname)));
        (*entry).eref = pg_sys::makeAlias((*entry).ctename, names);
        entry
    }
}

unsafe fn types(columns: &[*mut pg_sys::TargetEntry]) -> *mut pg_sys::List {
    // SAFETY: each element of a target list is a valid TargetEntry.
    unsafe { node::oid_list(columns.iter().map(|c| pg_sys::exprType((**c).expr.cast()))) }
}

unsafe fn typmods(columns: &[*mut pg_sys::TargetEntry]) -> *mut pg_sys::List {
    // SAFETY: each element of a target list is a valid TargetEntry.
    unsafe { node::int_list(columns.iter().map(|c| pg_sys::exprTypmod((**c).expr.cast()))) }
}

unsafe fn collations(columns: &[*mut pg_sys::TargetEntry]) -> *mut pg_sys::List {
    // SAFETY: each element of a target list is a valid TargetEntry.
    unsafe { node::oid_list(columns.iter().map(|c| pg_sys::exprCollation((**c).expr.cast()))) }
}

/// Builds a WITH query for each part.
unsafe fn entries(parts: &[Part], sets_tag: bool) -> Vec<*mut pg_sys::CommonTableExpr> {
    // SAFETY: the inputs are valid nodes, and each new node is allocated with the tag of its type.
    unsafe {
        parts
            .iter()
            .map(|part| {
                (*part.query).canSetTag = sets_tag && part.returned.is_some();
                let cte: *mut pg_sys::CommonTableExpr = node::make(pg_sys::NodeTag::T_CommonTableExpr);
                (*cte).ctename = node::c_string(&part.name);
                (*cte).ctematerialized = pg_sys::CTEMaterialize::CTEMaterializeAlways;
                (*cte).ctequery = part.query.cast();
                (*cte).location = -1;
                (*cte).cterefcount = part.readers;
                let columns = columns_of(part.query);
                (*cte).ctecolnames = node::list(columns.iter().map(|c| pg_sys::makeString((**c).resname)));
                (*cte).ctecoltypes = types(&columns);
                (*cte).ctecoltypmods = typmods(&columns);
                (*cte).ctecolcollations = collations(&columns);
                cte
            })
            .collect()
    }
}

/// Returns the output columns of a part.
pub(super) unsafe fn columns_of(query: *mut pg_sys::Query) -> Vec<*mut pg_sys::TargetEntry> {
    // SAFETY: the argument is a valid query tree.
    unsafe {
        node::members(if (*query).commandType == pg_sys::CmdType::CMD_SELECT {
            (*query).targetList
        } else {
            (*query).returningList
        })
    }
}

/// A range table entry for a query.
pub(super) unsafe fn sub_query(
    query: *mut pg_sys::Query,
    columns: &[*mut pg_sys::TargetEntry],
) -> *mut pg_sys::RangeTblEntry {
    // SAFETY: the inputs are valid nodes, and each new node is allocated with the tag of its type.
    unsafe {
        let entry: *mut pg_sys::RangeTblEntry = node::make(pg_sys::NodeTag::T_RangeTblEntry);
        (*entry).rtekind = pg_sys::RTEKind::RTE_SUBQUERY;
        (*entry).subquery = query;
        let names = node::list(columns.iter().map(|c| pg_sys::makeString((**c).resname)));
        (*entry).eref = pg_sys::makeAlias(c"part".as_ptr(), names);
        entry
    }
}

/// `SELECT … FROM part UNION ALL SELECT … FROM part`.
unsafe fn union_all(parts: &[Part], levels: u32) -> *mut pg_sys::Query {
    // SAFETY: the inputs are valid nodes, and each new node is allocated with the tag of its type.
    unsafe {
        let reads: Vec<_> = parts.iter().filter_map(|part| Some((part, part.returned.as_ref()?))).collect();
        let depth = if reads.len() == 1 { levels } else { levels + 1 };
        let selects: Vec<_> = reads
            .into_iter()
            .map(|(part, returned)| read(&part.name, &columns_of(part.query), returned, depth))
            .collect();
        if let [single] = selects[..] {
            return single;
        }
        let out: *mut pg_sys::Query = node::make(pg_sys::NodeTag::T_Query);
        (*out).commandType = pg_sys::CmdType::CMD_SELECT;
        let columns = node::members::<pg_sys::TargetEntry>((*selects[0]).targetList);
        let mut tree: *mut pg_sys::Node = std::ptr::null_mut();
        for (i, select) in selects.into_iter().enumerate() {
            (*out).rtable = pg_sys::lappend((*out).rtable, sub_query(select, &columns).cast());
            let leaf = node::table_ref(i as i32 + 1);
            if tree.is_null() {
                tree = leaf.cast();
                continue;
            }
            let union: *mut pg_sys::SetOperationStmt = node::make(pg_sys::NodeTag::T_SetOperationStmt);
            (*union).op = pg_sys::SetOperation::SETOP_UNION;
            (*union).all = true;
            (*union).larg = tree;
            (*union).rarg = leaf.cast();
            (*union).colTypes = types(&columns);
            (*union).colTypmods = typmods(&columns);
            (*union).colCollations = collations(&columns);
            tree = union.cast();
        }
        (*out).setOperations = tree;
        (*out).jointree = pg_sys::makeFromExpr(std::ptr::null_mut(), std::ptr::null_mut());
        (*out).targetList = select_list(&columns, &all(&columns));
        out
    }
}

/// Builds a SELECT of some columns from a WITH query that is defined `levels` query levels up.
///
/// # Safety
/// `columns` are the output columns of that WITH query.
pub unsafe fn read(
    name: &str,
    columns: &[*mut pg_sys::TargetEntry],
    wanted: &[Returned],
    levels: u32,
) -> *mut pg_sys::Query {
    // SAFETY: the inputs are valid nodes, and each new node is allocated with the tag of its type.
    unsafe {
        let out = select_from(reference(name, columns, levels));
        (*out).targetList = select_list(columns, wanted);
        out
    }
}

/// Builds `SELECT FROM entry` without a target list.
///
/// # Safety
/// `entry` is a valid range table entry.
pub unsafe fn select_from(entry: *mut pg_sys::RangeTblEntry) -> *mut pg_sys::Query {
    // SAFETY: the inputs are valid nodes, and each new node is allocated with the tag of its type.
    unsafe {
        let out: *mut pg_sys::Query = node::make(pg_sys::NodeTag::T_Query);
        (*out).commandType = pg_sys::CmdType::CMD_SELECT;
        (*out).rtable = node::list([entry]);
        (*out).jointree = pg_sys::makeFromExpr(node::list([node::table_ref(1)]), std::ptr::null_mut());
        out
    }
}

/// Builds a target list from columns of range table entry 1.
pub(super) unsafe fn select_list(columns: &[*mut pg_sys::TargetEntry], wanted: &[Returned]) -> *mut pg_sys::List {
    // SAFETY: the inputs are valid nodes, and each new node is allocated with the tag of its type.
    unsafe {
        node::list(wanted.iter().enumerate().map(|(i, wanted)| {
            let var = pg_sys::makeVarFromTargetEntry(1, columns[wanted.column]);
            pg_sys::makeTargetEntry(var.cast(), i as i16 + 1, wanted.name, false)
        }))
    }
}

/// Builds the complete statement from the user's WITH clause, the parts and a SELECT that runs them.
///
/// # Safety
/// `parts` were made from `query`.
pub unsafe fn assemble(query: *mut pg_sys::Query, parts: &[Part]) -> *mut pg_sys::Query {
    // SAFETY: `query` is a valid query tree.
    unsafe {
        let out = union_all(parts, 0);
        (*out).cteList = pg_sys::list_concat((*query).cteList, node::list(entries(parts, (*query).canSetTag)));
        (*out).hasModifyingCTE = true;
        (*out).hasRecursive = (*query).hasRecursive;
        (*out).canSetTag = (*query).canSetTag;
        (*out).querySource = (*query).querySource;
        (*out).queryId = (*query).queryId;
        (*out).stmt_location = (*query).stmt_location;
        (*out).stmt_len = (*query).stmt_len;
        out
    }
}

/// Replaces an entry of a WITH clause by the parts and a SELECT that reads them.
///
/// # Safety
/// `parts` were made from the query of `cte`, which is an entry of `parent`.
pub unsafe fn entry(parent: *mut pg_sys::Query, cte: *mut pg_sys::CommonTableExpr, parts: &[Part]) {
    // SAFETY: `parent` is a valid query, and `cte` is in its WITH clause.
    unsafe {
        let mut list = Vec::new();
        for known in node::members::<pg_sys::CommonTableExpr>((*parent).cteList) {
            if known == cte {
                list.extend(entries(parts, false));
            }
            list.push(known);
        }
        (*cte).ctequery = union_all(parts, 1).cast();
        (*parent).cteList = node::list(list);
    }
}

/// Removes the WITH clause from a part, because it moves to the enclosing statement.
///
/// # Safety
/// `out` is a valid query tree that is not shared.
pub(super) unsafe fn detached(out: *mut pg_sys::Query) -> *mut pg_sys::Query {
    // SAFETY: `out` is a valid query tree that is not shared.
    unsafe {
        (*out).cteList = std::ptr::null_mut();
        (*out).hasModifyingCTE = false;
        (*out).hasRecursive = false;
        quals::lift_cte_references(out);
        ensure_returning(out);
        out
    }
}

/// A part is run by reading it, so it returns at least a constant.
unsafe fn ensure_returning(query: *mut pg_sys::Query) {
    // SAFETY: the inputs are valid nodes, and each new node is allocated with the tag of its type.
    unsafe {
        if (*query).returningList.is_null() {
            (*query).returningList = node::list([constant_one()]);
        }
    }
}

pub(super) unsafe fn constant_one() -> *mut pg_sys::TargetEntry {
    // SAFETY: the inputs are valid nodes, and each new node is allocated with the tag of its type.
    unsafe {
        let one = pg_sys::makeConst(pg_sys::INT4OID, -1, pg_sys::InvalidOid, 4, pg_sys::Datum::from(1), false, true);
        pg_sys::makeTargetEntry(one.cast(), 1, node::c_string("?column?"), false)
    }
}
