//! Restricts a scan on one side of a hash or merge join to the keys of the other side.
//!
//! Statements that change rows are joined by PostgreSQL. Without this, a MERGE of a few rows would fetch the whole
//! table. The keys are copied while that side is hashed or sorted. Any other side is read in advance. A simple scan
//! is then read again, and the rows of other nodes are stored.

use std::{
    cell::RefCell,
    collections::BTreeSet,
    rc::{Rc, Weak},
};

use coldfront_core::{quote, types::ColumnType};
use pgrx::{
    IntoDatum, pg_guard,
    pg_sys::{self, NodeTag as Tag},
};

use super::stored_rows::StoredRows;
use crate::{
    deparse::literal,
    engine::{row_set, rowid},
    pg::{
        collation, functions,
        handles::Slot,
        io,
        tree::{Tree, Walk},
    },
};

/// If the keys are larger than this, the scan is not restricted.
const KEYS_MAX_BYTES: usize = 4 << 20;
/// The approximate size of a key without its text.
const KEY_BYTES: usize = 16;

thread_local! {
    /// The scans own the entries.
    static COLLECTING: RefCell<Vec<Weak<RefCell<JoinKeys>>>> = const { RefCell::new(Vec::new()) };
}

pub type SharedKeys = Rc<RefCell<JoinKeys>>;

/// A scan that can be restricted to keys.
pub struct JoinSide<'a> {
    /// The attribute number, name and type of each column whose stored values equal those that the scan returns.
    pub columns: Vec<(i16, String, ColumnType)>,
    /// Set if the scan can be restricted by `ctid`.
    pub row_of_tid: Option<RowOfTid>,
    pub keys: &'a mut Option<SharedKeys>,
}

/// Returns `None` for a TID in a heap, and otherwise the ID of its row if that is known.
type RowOfTid = fn(pg_sys::ItemPointerData) -> Option<Option<u64>>;
type Side<'a> = unsafe fn(Tree<pg_sys::PlanState>) -> Option<JoinSide<'a>>;

pub struct JoinKeys {
    source: *mut pg_sys::PlanState,
    original: pg_sys::ExecProcNodeMtd,
    /// The outer side of a merge join with its function, and the inner node that has to run before it.
    waiting: Option<(*mut pg_sys::PlanState, pg_sys::ExecProcNodeMtd, *mut pg_sys::PlanState)>,
    stored: Option<StoredRows>,
    keys: Vec<Key>,
    bytes: usize,
    pub(super) is_complete: bool,
}

struct Key {
    /// The quoted name of the scan's column.
    column: String,
    /// The zero-based position and the type of the value in a row of the source.
    position: usize,
    ty: ColumnType,
    /// Set if the key is the `ctid`. The values are then row IDs.
    row_of_tid: Option<RowOfTid>,
    values: Vec<Option<pg_sys::Datum>>,
}

impl JoinKeys {
    /// Returns the conditions for the engine.
    pub(super) fn conditions(&self) -> impl Iterator<Item = String> {
        self.keys.iter().filter_map(|key| match key.row_of_tid {
            // SAFETY: the values have the key's type, and live as long as the executor.
            None => Some(format!("{} IN ({})", key.column, unsafe { literal::as_rows(key.ty, &key.values) }?)),
            Some(_) => among_rows(key.values.iter().flatten().map(|id| id.value() as u64)),
        })
    }
}

/// Returns a condition that the rows with these IDs satisfy, and few others.
pub(super) fn among_rows(ids: impl Iterator<Item = u64>) -> Option<String> {
    let location = |id| rowid::resolve(id, |file, at| (quote::literal(file), Some(at.into())));
    let (mut files, positions): (BTreeSet<_>, Vec<_>) = ids.map(location).unzip();
    files.insert("''".to_owned());
    // SAFETY: the positions are values of type bigint.
    let positions = unsafe { literal::as_rows(ColumnType::Int8, &positions) }?;
    Some(format!("filename IN ({}) AND file_row_number IN ({positions})", Vec::from_iter(files).join(", ")))
}

/// Returns a LIMIT that cuts off none of the rows that [`among_rows`] lets pass, if it is small. Below such a limit, the engine
/// fetches large values only for the rows that remain.
pub(super) fn limit_for_rows(ids: &[u64]) -> Option<String> {
    const DEFERRING_LIMIT_MAX: usize = 4096;
    let (files, positions): (BTreeSet<_>, BTreeSet<_>) = ids.iter().map(|id| row_set::split(*id)).unzip();
    // The condition also lists the empty name.
    let most = (files.len() + 1) * positions.len();
    (1..=DEFERRING_LIMIT_MAX).contains(&most).then(|| format!(" LIMIT {most}"))
}

/// An equality of a join. The outer operand comes first.
struct Clause<'a> {
    operands: [Tree<'a>; 2],
    operator: pg_sys::Oid,
    collation: pg_sys::Oid,
}

fn clauses(join: Tree<'_, pg_sys::Plan>) -> Vec<Clause<'_>> {
    let hashed = join.downcast::<pg_sys::HashJoin>().map(|join| join.hashclauses());
    let merged = join.downcast::<pg_sys::MergeJoin>().map(|join| join.mergeclauses());
    let calls = hashed.or(merged).into_iter().flatten();
    calls
        .filter_map(|call| {
            Some(Clause { operands: call.args().exactly()?, operator: call.opno(), collation: call.inputcollid() })
        })
        .collect()
}

/// Returns the nodes whose rows a node passes on unchanged, or else that node itself.
fn sources(node: Tree<'_, pg_sys::PlanState>) -> Vec<Tree<'_, pg_sys::PlanState>> {
    match node.tag() {
        Tag::T_HashState | Tag::T_SortState | Tag::T_MaterialState => sources(node.outer()),
        _ => node.appended().map_or_else(|| vec![node], |children| children.flat_map(sources).collect()),
    }
}

/// Finds the eligible joins below `plan`. It visits only nodes that are never rescanned.
///
/// # Safety
/// The node runs at most once and has not started.
pub unsafe fn collect_join_keys(plan: Tree<pg_sys::PlanState>, side: Side<'_>) {
    use pg_sys::JoinType::{JOIN_ANTI, JOIN_INNER, JOIN_LEFT, JOIN_RIGHT, JOIN_RIGHT_ANTI, JOIN_SEMI};
    let Some(outer) = plan.lefttree() else { return };
    // SAFETY: an outer side runs at most once if its parent does, and so does the inner side of a hash or merge join.
    unsafe {
        collect_join_keys(outer, side);
        let clauses = clauses(plan.plan());
        let Some((join, inner)) = plan.plan().as_join().zip(plan.righttree()).filter(|_| !clauses.is_empty()) else {
            return;
        };
        collect_join_keys(inner, side);
        // The join must discard the rows of the scan that have no match.
        let sides: &[usize] = match join.jointype() {
            JOIN_INNER | JOIN_SEMI => &[1, 0],
            JOIN_RIGHT | JOIN_RIGHT_ANTI => &[0],
            JOIN_LEFT | JOIN_ANTI => &[1],
            _ => &[],
        };
        let is_inner_larger = outer.plan().plan_rows() < inner.plan().plan_rows();
        sides
            .iter()
            .filter(|at| **at == 0 || is_inner_larger)
            .find_map(|at| restrict((plan, [outer, inner]), *at, &clauses, side));
    }
}

/// Restricts the scans of the child with the index `at` to the keys of the other child.
unsafe fn restrict(
    (join, children): (Tree<pg_sys::PlanState>, [Tree<pg_sys::PlanState>; 2]),
    at: usize,
    clauses: &[Clause],
    side: Side<'_>,
) -> Option<()> {
    let mut other = children[1 - at];
    while matches!(other.tag(), Tag::T_MaterialState | Tag::T_UniqueState) {
        other = other.outer();
    }
    let reads_all_first = matches!(other.tag(), Tag::T_HashState | Tag::T_SortState);
    let source = if reads_all_first { other.outer() } else { other };
    let is_stored = !reads_all_first && !is_repeatable(other.plan());
    // A merge join may go back in these, which the stored rows would not follow.
    let may_mark = matches!(
        other.tag(),
        Tag::T_IndexScanState | Tag::T_IndexOnlyScanState | Tag::T_ResultState | Tag::T_CustomScanState
    );
    if is_stored && may_mark && other == children[1] {
        return None;
    }
    // SAFETY: the nodes have not started, and each new function returns the rows of the one that it replaces.
    unsafe {
        let scans: Vec<_> =
            sources(children[at]).into_iter().filter_map(|node| Some((node.plan(), side(node)?))).collect();
        let keys_of =
            |(plan, scan): &(_, JoinSide)| Vec::from_iter(clauses.iter().filter_map(|it| key(scan, *plan, it, at)));
        let keys = scans.first().map(keys_of).filter(|keys| !keys.is_empty())?;
        let identify = |keys: &[Key]| Vec::from_iter(keys.iter().map(|key| (key.column.clone(), key.position)));
        let (wanted, original) = (identify(&keys), source.function());
        let mut keys = JoinKeys {
            source: source.as_ptr(),
            original,
            waiting: None,
            stored: is_stored.then(StoredRows::default),
            keys,
            bytes: 0,
            is_complete: false,
        };
        pg_sys::ExecSetExecProcNode(source.as_ptr(), Some(if reads_all_first { next_row } else { first_row }));
        if let Some(join) = join.downcast::<pg_sys::HashJoinState>() {
            // Unless this is set, the join fetches an outer row before it builds the hash table.
            (*join.as_ptr()).hj_OuterNotEmpty = at == 0;
        } else if at == 0 {
            // A sort then keeps its result for a rescan.
            other.downcast::<pg_sys::SortState>().inspect(|sort| (*sort.as_ptr()).randomAccess = true);
            keys.waiting = Some((children[0].as_ptr(), children[0].function(), other.as_ptr()));
            pg_sys::ExecSetExecProcNode(children[0].as_ptr(), Some(after_inner_side));
        }
        let keys = Rc::new(RefCell::new(keys));
        COLLECTING.with_borrow_mut(|all| {
            all.retain(|other| other.strong_count() > 0);
            all.push(Rc::downgrade(&keys));
        });
        for (_, scan) in scans.into_iter().filter(|scan| identify(&keys_of(scan)) == wanted) {
            *scan.keys = Some(keys.clone());
        }
        Some(())
    }
}

/// Whether a rescan of a node returns the same rows and has no side effects. Scans of functions and of WITH queries
/// store their rows.
fn is_repeatable(plan: Tree<pg_sys::Plan>) -> bool {
    use pg_sys::NodeTag::{T_CteScan, T_FunctionScan, T_IndexOnlyScan, T_IndexScan, T_SeqScan, T_ValuesScan};
    let values = plan.downcast::<pg_sys::ValuesScan>().and_then(|scan| scan.values_lists().node());
    let lists = [plan.targetlist().node(), plan.qual().node(), values];
    matches!(plan.tag(), T_SeqScan | T_IndexScan | T_IndexOnlyScan | T_ValuesScan | T_FunctionScan | T_CteScan)
        && !lists.into_iter().any(|list| list.has_volatile_functions() || list.has_subplans())
}

/// Returns a clause as a key if it compares plain columns, and its equality is the same in the engine.
fn key(scan: &JoinSide, plan: Tree<pg_sys::Plan>, clause: &Clause, at: usize) -> Option<Key> {
    use ColumnType::{Date, Int2, Int4, Int8, Text, Timestamp, Timestamptz, Uuid};
    // A Var among the operands is a position in the target list of its side.
    let output = as_var(clause.operands[at])?.varattno();
    let entry = plan.targetlist().iter().find(|entry| entry.resno() == output)?;
    let (column, value) = (as_var(entry.expr())?, as_var(without_ctid_checks(clause.operands[1 - at]))?);
    let (function, position) =
        (functions::of_operator(clause.operator).to_u32(), usize::try_from(value.varattno() - 1).ok()?);
    if function == pg_sys::F_TIDEQ && i32::from(column.varattno()) == pg_sys::SelfItemPointerAttributeNumber {
        return Some(Key {
            column: String::new(),
            position,
            ty: Int8,
            row_of_tid: Some(scan.row_of_tid?),
            values: Vec::new(),
        });
    }
    let (_, name, stored) = scan.columns.iter().find(|(attribute, ..)| *attribute == column.varattno())?;
    let ty = ColumnType::from_postgres(value.vartype().to_u32(), value.vartypmod()).ok()?;
    let is_exact = match (*stored, ty) {
        (Int2 | Int4 | Int8, Int2 | Int4 | Int8) => true,
        (Uuid | Date | Timestamp | Timestamptz, _) => *stored == ty,
        (Text, Text) => function == pg_sys::F_TEXTEQ && collation::is_deterministic(clause.collation),
        _ => false,
    };
    (is_exact && function < pg_sys::FirstGenbkiObjectId).then(|| Key {
        column: quote::ident(name),
        position,
        ty,
        row_of_tid: None,
        values: Vec::new(),
    })
}

/// Removes the calls around a value that is compared with a `ctid`. They do not change that of a cold row.
fn without_ctid_checks(value: Tree<'_>) -> Tree<'_> {
    let function = |(name, ty)| functions::of_extension(name, &[ty, pg_sys::OIDOID, pg_sys::INTERNALOID]);
    let any = pg_sys::ANYELEMENTOID;
    let names = [(c"_checked_ctid", any), (c"_untagged_ctid", any), (c"_shown_ctid", pg_sys::TIDOID)];

    match value.downcast::<pg_sys::FuncExpr>().filter(|call| call.funcresulttype() == pg_sys::TIDOID) {
        Some(call) if names.map(function).contains(&Some(call.funcid())) => without_ctid_checks(call.args().at(0)),
        _ => value,
    }
}

fn as_var(expression: Tree<'_>) -> Option<Tree<'_, pg_sys::Var>> {
    expression.unlabeled().downcast()
}

fn find(source: *mut pg_sys::PlanState) -> Option<SharedKeys> {
    COLLECTING.with_borrow(|all| all.iter().filter_map(Weak::upgrade).find(|keys| keys.borrow().source == source))
}

/// Returns the first outer row of a merge join, once the inner side has supplied its keys. Like [`next_row`], it has no guard.
unsafe extern "C-unwind" fn after_inner_side(outer: *mut pg_sys::PlanState) -> *mut pg_sys::TupleTableSlot {
    let waiting = |keys: &Weak<RefCell<JoinKeys>>| keys.upgrade()?.borrow().waiting.filter(|(node, ..)| *node == outer);
    let (_, original, inner) =
        COLLECTING.with_borrow(|all| all.iter().find_map(waiting)).expect("a scan lives as long as its join");
    // SAFETY: these are the nodes' own functions. No value with a destructor is alive, so an error may jump out.
    unsafe {
        if (*inner).type_ == Tag::T_SortState {
            (*inner).ExecProcNodeReal.expect("an initialized node has a function")(inner);
            restart(inner, (*inner).ExecProcNodeReal);
        } else {
            read_in_advance(inner);
        }
        pg_sys::ExecSetExecProcNode(outer, original);
        original.expect("an initialized node has a function")(outer)
    }
}

/// Returns the next row of a side that is hashed or sorted. It has no guard, so that errors keep all their fields.
unsafe extern "C-unwind" fn next_row(source: *mut pg_sys::PlanState) -> *mut pg_sys::TupleTableSlot {
    let original = find(source).and_then(|keys| keys.borrow().original).expect("a scan lives as long as its join");
    // SAFETY: this is the node's own function. No value with a destructor is alive, so an error may jump out.
    unsafe {
        let row = original(source);
        record(source, row);
        row
    }
}

/// Collects the keys of any other side, whose first row then comes next. Like [`next_row`], it has no guard.
unsafe fn read_in_advance(source: *mut pg_sys::PlanState) {
    let found = find(source).and_then(|keys| keys.borrow().original.zip(Some(keys.borrow().stored.is_some())));
    let (original, is_stored) = found.expect("a scan lives as long as its join");
    // SAFETY: this is the node's own function. No value with a destructor is alive, so an error may jump out.
    unsafe {
        while record(source, original(source)) {}
        if is_stored { pg_sys::ExecSetExecProcNode(source, Some(stored_row)) } else { restart(source, Some(original)) }
    }
}

unsafe extern "C-unwind" fn first_row(source: *mut pg_sys::PlanState) -> *mut pg_sys::TupleTableSlot {
    // SAFETY: the node is initialized. No value with a destructor is alive, so an error may jump out.
    unsafe {
        read_in_advance(source);
        (*source).ExecProcNodeReal.expect("an initialized node has a function")(source)
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn stored_row(source: *mut pg_sys::PlanState) -> *mut pg_sys::TupleTableSlot {
    find(source).and_then(|keys| keys.borrow().stored.as_ref()?.next()).map_or(std::ptr::null_mut(), Slot::as_ptr)
}

#[pg_guard]
unsafe extern "C-unwind" fn restart(source: *mut pg_sys::PlanState, original: pg_sys::ExecProcNodeMtd) {
    // SAFETY: the node is initialized, and `original` is its own function.
    unsafe {
        pg_sys::ExecSetExecProcNode(source, original);
        pg_sys::ExecReScan(source);
    }
}

/// Copies the keys of a row. Returns whether more rows are wanted.
#[pg_guard]
unsafe extern "C-unwind" fn record(source: *mut pg_sys::PlanState, row: *mut pg_sys::TupleTableSlot) -> bool {
    let Some(shared) = find(source) else { return false };
    let JoinKeys { original, stored, keys, bytes, is_complete, .. } = &mut *shared.borrow_mut();
    // SAFETY: the row is a result of the running node, and each key has the type of its attribute.
    unsafe {
        let Some(row) = Slot::optional(row).filter(|row| !row.is_empty()) else {
            *is_complete = true;
            return false;
        };
        let estate = Tree::new(source).estate();
        stored.iter_mut().for_each(|stored| stored.add(estate, row));
        row.deform_all();
        for key in keys.iter_mut() {
            let Some(value) = row.value(key.position) else { continue };
            let value = match key.row_of_tid.map(|row_of| row_of(*value.cast_mut_ptr())) {
                None => value,
                Some(Some(Some(id))) => id.into(),
                Some(location) => {
                    // Only a whole scan finds a row of a file that this transaction has not seen yet.
                    *bytes += location.map_or(0, |_| KEYS_MAX_BYTES + 1);
                    continue;
                }
            };
            *bytes += KEY_BYTES + if key.ty == ColumnType::Text { io::with_varlena(value, <[u8]>::len) } else { 0 };
            key.values.push(Some(estate.memory().run(|| match key.ty {
                ColumnType::Text => pg_sys::pg_detoast_datum_copy(value.cast_mut_ptr()).into(),
                ColumnType::Uuid => pgrx::Uuid::from_bytes(io::uuid_bytes(value)).into_datum().unwrap_or(value),
                _ => value,
            })));
        }
        if *bytes > KEYS_MAX_BYTES {
            keys.clear();
            pg_sys::ExecSetExecProcNode(source, *original);
        }
        !keys.is_empty() || stored.is_some()
    }
}
