//! Splits a statement into parts that each write to one tier. [`parts`](crate::tier::parts) then assembles them.
//!
//! All parts see the state before the statement, and [`evaluate_once`] prevents repeated evaluation. A row whose key
//! moves across the cutoff is deleted from one tier and inserted into the other.

use pgrx::{is_a, pg_sys};

use super::{
    evaluate_once, interleave,
    new_row::{NewRow, Unknown},
    parts::{self, Names, Part, Parts, Returned},
    quals, returning_order,
    route::{self, Tier},
    row_movement,
    view::Tiered,
};
use crate::{
    error::Result,
    pg::{compat, node},
};

/// Copies the statement without its WITH clause, which moves to the enclosing statement.
unsafe fn piece(query: *mut pg_sys::Query) -> *mut pg_sys::Query {
    // SAFETY: `query` is valid, and only a deep copy of it is modified.
    unsafe { detached(node::copy(query)) }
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

/// Splits an UPDATE or DELETE that affects both tiers and moves no rows.
///
/// # Safety
/// The statement's target is the hot table.
pub unsafe fn both(query: *mut pg_sys::Query, tiered: &Tiered, names: &mut Names) -> Result<Parts> {
    // SAFETY: `query` is a valid query tree.
    unsafe {
        let mut parts = evaluate_once::hoist_all(query, tiered, names)?;
        parts.push(Part::result(names.make("hot"), on_hot(query, tiered)));
        parts.push(Part::result(names.make("cold"), on_cold(query, tiered)));
        Ok(parts)
    }
}

/// Returns a copy of the statement that is restricted to hot rows.
unsafe fn on_hot(query: *mut pg_sys::Query, tiered: &Tiered) -> *mut pg_sys::Query {
    // SAFETY: `query` is valid, and only a deep copy of it is modified.
    unsafe {
        let hot = piece(query);
        quals::restrict(hot, quals::condition_on_column(&tiered.hot, (*hot).resultRelation));
        hot
    }
}

/// Returns a copy of the statement that is restricted to cold rows.
unsafe fn on_cold(query: *mut pg_sys::Query, tiered: &Tiered) -> *mut pg_sys::Query {
    // SAFETY: `query` is valid, and only a deep copy of it is modified.
    unsafe {
        let cold = piece(query);
        route::to_cold(cold, tiered);
        quals::restrict(cold, quals::condition_on_column(&tiered.cold, (*cold).resultRelation));
        cold
    }
}

/// Splits an INSERT so that its source is read once and each row goes to its tier.
///
/// # Safety
/// The statement's target is the hot table.
pub unsafe fn insert(query: *mut pg_sys::Query, tiered: &Tiered, names: &mut Names) -> Result<Parts> {
    // SAFETY: `query` is a valid INSERT whose target list has the hot table's attribute numbers.
    unsafe {
        let mut parts = evaluate_once::hoist_returning(query, tiered, names)?;
        let source = piece(query);
        (*source).commandType = pg_sys::CmdType::CMD_SELECT;
        (*source).resultRelation = 0;
        (*source).returningList = std::ptr::null_mut();
        (*source).override_ = pg_sys::OverridingKind::OVERRIDING_NOT_SET;
        (*source).canSetTag = false;
        let attributes = number_columns((*source).targetList);
        let mut part = Part::source(names.make("source"), source);
        let mut columns = node::members::<pg_sys::TargetEntry>((*source).targetList);
        let is_returning = !(*query).returningList.is_null();
        if is_returning {
            let numbered = parts::read(&part.name, &columns, &parts::all(&columns), 1);
            returning_order::number(numbered);
            part.readers = 1;
            parts.push(part);
            part = Part::source(names.make("numbered source"), numbered);
            part.readers = 4;
            columns = node::members((*numbered).targetList);
            columns.remove(0);
        }
        let list = (*part.query).targetList;
        let from = Rows { name: &part.name, list, columns: attributes.into_iter().zip(columns).collect() };
        let below = from.below(tiered);
        let results = [(Tier::Hot, "hot"), (Tier::Cold, "cold")].map(|(tier, label)| {
            let condition = below.map(|below| match tier {
                Tier::Hot => quals::is_not_true(below),
                Tier::Cold => node::copy(below),
            });
            let insert = from.insert(query, tiered, tier);
            route::mark_routed_insert(insert, query);
            condition.into_iter().for_each(|condition| quals::restrict(insert, condition));
            let positions = is_returning.then(|| from.positions(condition));
            let result = Part { positions, ..Part::result(names.make(label), insert) };
            interleave::mark(&result, SOURCE, query);
            result
        });
        parts.push(part);
        parts.extend(results);
        Ok(parts)
    }
}

/// Renumbers a target list from one, and returns its previous attribute numbers.
unsafe fn number_columns(list: *mut pg_sys::List) -> Vec<i16> {
    // SAFETY: each element of a target list is a valid TargetEntry.
    unsafe {
        let mut attributes = Vec::new();
        for (i, target) in node::members::<pg_sys::TargetEntry>(list).into_iter().enumerate() {
            attributes.push((*target).resno);
            (*target).resno = i as i16 + 1;
            (*target).resjunk = false;
            if (*target).resname.is_null() {
                (*target).resname = node::c_string(&format!("column{}", i + 1));
            }
        }
        attributes
    }
}

/// The rows to insert, which another part produces.
struct Rows<'a> {
    /// The name of that part.
    name: &'a str,
    /// The output columns of that part.
    list: *mut pg_sys::List,
    /// Pairs of an attribute of the hot table and the column that supplies it.
    columns: Vec<(i16, *mut pg_sys::TargetEntry)>,
}

/// Index of the source in the range table of an INSERT from a part; the target has 1.
const SOURCE: i32 = 2;

impl Rows<'_> {
    /// `key < C` on a column of the part.
    unsafe fn below(&self, tiered: &Tiered) -> Option<*mut pg_sys::Node> {
        // SAFETY: `columns` holds valid target entries of the part.
        unsafe {
            let (_, key) = self.columns.iter().find(|(attribute, _)| *attribute == tiered.hot.key)?;
            Some(quals::condition_on(&tiered.cold, pg_sys::makeVarFromTargetEntry(SOURCE, *key).cast()))
        }
    }

    /// `SELECT position FROM part WHERE condition`; the position is the first column.
    unsafe fn positions(&self, condition: Option<*mut pg_sys::Node>) -> *mut pg_sys::Query {
        // SAFETY: the input trees are valid, and each new query is built from its own deep copy.
        unsafe {
            let columns = node::members::<pg_sys::TargetEntry>(self.list);
            let query = parts::read(self.name, &columns, &parts::all(&columns[..1]), 1);
            if let Some(condition) = condition {
                let condition: *mut pg_sys::Node = node::copy(condition);
                pg_sys::ChangeVarNodes(condition, SOURCE, 1, 0);
                quals::restrict(query, condition);
            }
            query
        }
    }

    /// `INSERT INTO tier SELECT … FROM part` with the statement's RETURNING.
    unsafe fn insert(&self, query: *mut pg_sys::Query, tiered: &Tiered, to: Tier) -> *mut pg_sys::Query {
        // SAFETY: the input trees are valid, and only copies and new nodes are modified.
        unsafe {
            let out: *mut pg_sys::Query = node::make(pg_sys::NodeTag::T_Query);
            (*out).commandType = pg_sys::CmdType::CMD_INSERT;
            let target = node::copy(quals::entry(query, (*query).resultRelation));
            let info = node::copy(pg_sys::getRTEPermissionInfo((*query).rteperminfos, target));
            (*target).perminfoindex = 1;
            (*out).rteperminfos = node::list([info]);
            (*out).rtable = node::list([target, self.reference()]);
            (*out).resultRelation = 1;
            (*out).returningList = node::copy((*query).returningList);
            pg_sys::ChangeVarNodes((*out).returningList.cast(), (*query).resultRelation, 1, 0);
            (*out).hasSubLinks = (*query).hasSubLinks;
            let targets = self.columns.iter().map(|(attribute, column)| {
                let var = pg_sys::makeVarFromTargetEntry(SOURCE, *column);
                pg_sys::makeTargetEntry(var.cast(), *attribute, (**column).resname, false)
            });
            (*out).targetList = node::list(targets);
            (*out).jointree = pg_sys::makeFromExpr(node::list([node::table_ref(SOURCE)]), std::ptr::null_mut());
            compat::copy_returning_aliases(query, out);
            if to == Tier::Cold {
                route::to_cold(out, tiered);
            }
            lift_in_returning(out);
            ensure_returning(out);
            out
        }
    }

    /// A range table entry for the part.
    unsafe fn reference(&self) -> *mut pg_sys::RangeTblEntry {
        // SAFETY: the inputs are valid nodes, and each new node is allocated with the tag of its type.
        unsafe { parts::reference(self.name, &node::members(self.list), 1) }
    }
}

/// Adjusts the references from RETURNING to the user's WITH clause, which moves up. The reference to the source part is
/// already correct.
unsafe fn lift_in_returning(query: *mut pg_sys::Query) {
    // SAFETY: `query` is a valid INSERT whose range table has the entry `SOURCE`.
    unsafe {
        quals::lift_cte_references(query);
        (*quals::entry(query, SOURCE)).ctelevelsup = 1;
    }
}

/// What an UPDATE assigns to the partition key.
pub struct NewKey {
    pub expression: *mut pg_sys::Node,
    /// The destination tier of all rows, if it is the same for every execution.
    pub side: Option<Tier>,
    /// All rows would become cold if the statement ran now.
    pub is_cold_now: bool,
}

/// Splits an UPDATE that assigns the partition key. `hot` and `cold` say which tiers may have matching rows.
///
/// # Safety
/// The statement's target is the hot table and it assigns `key`.
pub unsafe fn update_key(
    query: *mut pg_sys::Query,
    tiered: &Tiered,
    key: &NewKey,
    (hot, cold): (bool, bool),
    names: &mut Names,
) -> Result<Parts> {
    // SAFETY: the input trees are valid, and each new query is built from its own deep copy.
    unsafe {
        if key.side.is_none() && pg_sys::contain_volatile_functions(key.expression) {
            return Err(tiered.refused(
                "setting the partition column to a volatile expression is not supported",
                "Compute the new values first, in a temporary table or a WITH clause, and update from there.",
            ));
        }
        let mut parts = evaluate_once::hoist_all(query, tiered, names)?;
        for (from, possible) in [(Tier::Hot, hot), (Tier::Cold, cold)] {
            if possible && key.side.is_none_or(|to| to == from) {
                let in_place = on(query, tiered, from);
                quals::restrict(in_place, ends_in(in_place, tiered, from, from));
                let name = names.make(if from == Tier::Hot { "hot" } else { "cold" });
                parts.push(Part::result(name, in_place));
            }
            if possible && key.side.is_none_or(|to| to != from) {
                add_move(&mut parts, query, tiered, key, from, names)?;
            }
        }
        Ok(parts)
    }
}

unsafe fn on(query: *mut pg_sys::Query, tiered: &Tiered, tier: Tier) -> *mut pg_sys::Query {
    // SAFETY: the input trees are valid, and each new query is built from its own deep copy.
    unsafe { if tier == Tier::Hot { on_hot(query, tiered) } else { on_cold(query, tiered) } }
}

/// Builds the condition that the new key belongs to the tier `to`, for a `piece` whose target is the tier `from`. The
/// key is evaluated only for rows that match the WHERE clause, because it might fail for others.
unsafe fn ends_in(piece: *mut pg_sys::Query, tiered: &Tiered, from: Tier, to: Tier) -> *mut pg_sys::Node {
    // SAFETY: the piece assigns the key.
    unsafe {
        let attribute = if from == Tier::Hot { tiered.hot.key } else { tiered.cold.key };
        let assigned = node::members::<pg_sys::TargetEntry>((*piece).targetList)
            .into_iter()
            .find(|target| !(**target).resjunk && (**target).resno == attribute)
            .map(|target| node::copy((*target).expr).cast::<pg_sys::Node>())
            .expect("the statement assigns the key");
        let below = quals::condition_on(&tiered.cold, assigned);
        let ends = if to == Tier::Cold { below } else { quals::is_not_true(below) };
        let is_plain = [pg_sys::NodeTag::T_Var, pg_sys::NodeTag::T_Const, pg_sys::NodeTag::T_Param]
            .iter()
            .any(|tag| is_a(assigned, *tag));
        if is_plain { ends } else { quals::guarded_by_where(piece, ends) }
    }
}

/// Adds the parts that move rows from one tier to the other: DELETE … RETURNING of the new rows, and their INSERT.
unsafe fn add_move(
    parts: &mut Vec<Part>,
    query: *mut pg_sys::Query,
    tiered: &Tiered,
    key: &NewKey,
    from: Tier,
    names: &mut Names,
) -> Result<()> {
    // SAFETY: the input trees are valid, and each new query is built from its own deep copy.
    unsafe {
        let delete = on(query, tiered, from);
        let (home, to) = if from == Tier::Hot { (&tiered.hot, Tier::Cold) } else { (&tiered.cold, Tier::Hot) };
        let moves = ends_in(delete, tiered, from, to);
        quals::restrict(delete, node::copy(moves));
        let new_row = NewRow::of(delete, home);
        if new_row.has_multi_assignment() {
            return Err(tiered.refused(
                "SET (…) = (SELECT …) in an update of the partition column is not supported",
                "Assign each column separately, and use FROM instead of a subquery.",
            ));
        }
        // The user's RETURNING list refers to the new row, so rewrite it in terms of the deleted one.
        let moved = new_row.columns();
        let mut columns: Vec<_> =
            moved.iter().map(|(_, e)| pg_sys::makeTargetEntry(e.cast(), 0, std::ptr::null_mut(), false)).collect();
        let mut returned = Vec::new();
        for target in node::members::<pg_sys::TargetEntry>((*delete).returningList) {
            let expression: *mut pg_sys::Node = (*target).expr.cast();
            let as_moved =
                new_row.column(expression).and_then(|column| moved.iter().position(|(known, _)| *known == column));
            let (column, name) = (as_moved.unwrap_or(columns.len()), (*target).resname);
            returned.push(Returned { column, name });
            if as_moved.is_some() {
                continue;
            }
            let expression = new_row.substitute(expression).map_err(|why| match why {
                Unknown::WholeRow => tiered.refused(
                    "RETURNING a whole row from an update of the partition column is not supported",
                    "Name the columns in RETURNING.",
                ),
                Unknown::Volatile => tiered.refused(
                    "RETURNING an expression over a column with a volatile new value from an update of the \
                     partition column is not supported",
                    "Name the column itself in RETURNING, or compute its new values in a WITH clause.",
                ),
            })?;
            columns.push(pg_sys::makeTargetEntry(expression.cast(), 0, name, false));
        }
        columns.extend(row_movement::columns(tiered, from, (*delete).resultRelation));
        (*delete).commandType = pg_sys::CmdType::CMD_DELETE;
        (*delete).targetList = std::ptr::null_mut();
        (*delete).returningList = node::list(columns);
        number_columns((*delete).returningList);
        let permissions =
            pg_sys::getRTEPermissionInfo((*delete).rteperminfos, quals::entry(delete, (*delete).resultRelation));
        (*permissions).updatedCols = std::ptr::null_mut();
        let label = if from == Tier::Hot { "hot to cold" } else { "cold to hot" };
        let name = names.make(label);
        let attributes = moved.iter().map(|(at, _)| tiered.hot.attributes[*at]);
        let all = node::members::<pg_sys::TargetEntry>((*delete).returningList);
        let rows = Rows { name: &name, list: (*delete).returningList, columns: attributes.zip(all).collect() };
        let insert = rows.insert(query, tiered, to);
        // The DELETE has already counted and returned these rows.
        (*insert).returningList = node::list([constant_one()]);
        (*insert).hasSubLinks = false;
        // If the statement knows at startup that it needs the cold table's lock, it takes that lock before any hot row
        // lock.
        if !key.is_cold_now && route::is_value(key.expression) {
            quals::restrict(insert, moves);
        } else if !key.is_cold_now {
            route::mark_routed_insert(insert, query);
        }
        let insert_name = names.make(if to == Tier::Hot { "into hot" } else { "into cold" });
        parts.push(Part { returned: Some(returned), ..Part::source(name, delete) });
        parts.push(Part { readers: 0, ..Part::source(insert_name, insert) });
        Ok(())
    }
}
