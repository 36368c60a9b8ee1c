//! Restricts a scan on one side of a hash join to the keys of the other side.
//!
//! Statements that change rows are joined by PostgreSQL. Without this, a MERGE of a few rows would fetch the whole
//! table. The keys of a build side are copied while the hash table is built. A probe side is read twice, so it must be
//! a simple scan that returns the same rows again.

use std::{
    cell::RefCell,
    rc::{Rc, Weak},
};

use coldfront_core::{quote, types::ColumnType};
use pgrx::{IntoDatum, PgMemoryContexts, pg_guard, pg_sys};

use crate::pg::{io, node};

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
    pub keys: &'a mut Option<SharedKeys>,
}

pub struct JoinKeys {
    source: *mut pg_sys::PlanState,
    original: pg_sys::ExecProcNodeMtd,
    pub(super) keys: Vec<Key>,
    bytes: usize,
    pub(super) is_complete: bool,
}

pub(super) struct Key {
    /// The quoted name of the scan's column.
    pub(super) column: String,
    /// The zero-based position and the type of the value in a row of the source.
    position: usize,
    pub(super) ty: ColumnType,
    pub(super) values: Vec<Option<pg_sys::Datum>>,
}

/// Finds the eligible joins below `plan`. It visits only nodes that are never rescanned.
///
/// # Safety
/// `plan` is null or an initialized node that runs at most once and has not started.
pub unsafe fn collect_join_keys<'a>(
    plan: *mut pg_sys::PlanState,
    side: unsafe fn(*mut pg_sys::PlanState) -> Option<JoinSide<'a>>,
) {
    use pg_sys::JoinType::{JOIN_ANTI, JOIN_INNER, JOIN_LEFT, JOIN_RIGHT, JOIN_RIGHT_ANTI, JOIN_SEMI};
    // SAFETY: the tag is checked before the cast, and the inner child of a hash join is a Hash node with one child.
    unsafe {
        let Some(outer) = plan.as_ref().map(|plan| plan.lefttree) else { return };
        collect_join_keys(outer, side);
        let Some(join) = node::cast::<pg_sys::HashJoinState, _>(plan, pg_sys::NodeTag::T_HashJoinState) else { return };
        let hash = (*plan).righttree;
        collect_join_keys(hash, side);
        let (inner, kind, planned) = ((*hash).lefttree, (*join).js.jointype, (*plan).plan.cast::<pg_sys::HashJoin>());
        let (outer_keys, inner_keys) = ((*planned).hashkeys, (*(*hash).plan.cast::<pg_sys::Hash>()).hashkeys);
        // The join must discard the rows of the scan that have no match.
        let (keys, scan, source) = match (side(outer), side(inner)) {
            (Some(scan), _) if matches!(kind, JOIN_INNER | JOIN_SEMI | JOIN_RIGHT | JOIN_RIGHT_ANTI) => {
                (keys(&scan, (*outer).plan, planned, [outer_keys, inner_keys]), scan, inner)
            }
            (_, Some(scan))
                if matches!(kind, JOIN_INNER | JOIN_SEMI | JOIN_LEFT | JOIN_ANTI)
                    && (*(*outer).plan).plan_rows < (*(*inner).plan).plan_rows
                    && is_repeatable((*outer).plan) =>
            {
                (keys(&scan, (*inner).plan, planned, [inner_keys, outer_keys]), scan, outer)
            }
            _ => return,
        };
        if keys.is_empty() {
            return;
        }
        let keys = JoinKeys { source, original: (*source).ExecProcNodeReal, keys, bytes: 0, is_complete: false };
        let keys = scan.keys.insert(Rc::new(RefCell::new(keys)));
        COLLECTING.with_borrow_mut(|all| {
            all.retain(|other| other.strong_count() > 0);
            all.push(Rc::downgrade(keys));
        });
        pg_sys::ExecSetExecProcNode(source, Some(if source == inner { next_row } else { first_row }));
        // Unless this is set, the join fetches an outer row before it builds the hash table.
        (*join).hj_OuterNotEmpty = source == inner;
    }
}

/// Whether a rescan of a node returns the same rows and has no side effects. Scans of functions and of WITH queries
/// store their rows.
unsafe fn is_repeatable(plan: *mut pg_sys::Plan) -> bool {
    use pg_sys::NodeTag::{T_CteScan, T_FunctionScan, T_SeqScan, T_ValuesScan};
    // SAFETY: the tag is checked before the cast, and the lists hold expressions.
    unsafe {
        let values = node::cast::<pg_sys::ValuesScan, _>(plan, T_ValuesScan).map(|scan| (*scan).values_lists);
        let mut lists = [(*plan).targetlist, (*plan).qual].into_iter().chain(values);
        matches!((*plan).type_, T_SeqScan | T_ValuesScan | T_FunctionScan | T_CteScan)
            && !lists
                .any(|list| pg_sys::contain_volatile_functions(list.cast()) || pg_sys::contain_subplans(list.cast()))
    }
}

/// Returns the join's keys that are plain columns, and whose equality is the same in the engine.
unsafe fn keys(
    scan: &JoinSide,
    plan: *mut pg_sys::Plan,
    join: *mut pg_sys::HashJoin,
    [of_scan, of_source]: [*mut pg_sys::List; 2],
) -> Vec<Key> {
    use ColumnType::{Int2, Int4, Int8, Text, Uuid};
    // SAFETY: the four lists are parallel, and a Var among the keys is a position in the target list of its side.
    unsafe {
        let (columns, values) = (node::members(of_scan), node::members(of_source));
        let (operators, collations) = (node::oids((*join).hashoperators), node::oids((*join).hashcollations));
        let key = |at: usize| {
            let entry = pg_sys::get_tle_by_resno((*plan).targetlist, as_var(columns[at])?.varattno).as_ref()?;
            let (column, value) = (as_var(entry.expr)?, as_var(values[at])?);
            let (_, name, stored) = scan.columns.iter().find(|(attribute, ..)| *attribute == column.varattno)?;
            let ty = ColumnType::from_postgres(value.vartype.to_u32(), value.vartypmod).ok()?;
            let function = pg_sys::get_opcode(operators[at]).to_u32();
            let is_exact = match (*stored, ty) {
                (Int2 | Int4 | Int8, Int2 | Int4 | Int8) | (Uuid, Uuid) => function < pg_sys::FirstGenbkiObjectId,
                (Text, Text) => {
                    function == pg_sys::F_TEXTEQ
                        && collations[at] != pg_sys::InvalidOid
                        && pg_sys::get_collation_isdeterministic(collations[at])
                }
                _ => false,
            };
            let position = usize::try_from(value.varattno - 1).ok()?;
            is_exact.then(|| Key { column: quote::ident(name), position, ty, values: Vec::new() })
        };
        (0..columns.len()).filter_map(key).collect()
    }
}

unsafe fn as_var<'a>(expression: *mut pg_sys::Expr) -> Option<&'a pg_sys::Var> {
    // SAFETY: the tags are checked before the casts, and the plan outlives the executor.
    unsafe {
        let relabel = node::cast::<pg_sys::RelabelType, _>(expression, pg_sys::NodeTag::T_RelabelType);
        let expression = relabel.map_or(expression, |relabel| (*relabel).arg);
        node::cast::<pg_sys::Var, _>(expression, pg_sys::NodeTag::T_Var)?.as_ref()
    }
}

fn find(source: *mut pg_sys::PlanState) -> Option<SharedKeys> {
    COLLECTING.with_borrow(|all| all.iter().filter_map(Weak::upgrade).find(|keys| keys.borrow().source == source))
}

/// Returns the next row of a build side. It has no guard, so that errors keep all their fields.
unsafe extern "C-unwind" fn next_row(source: *mut pg_sys::PlanState) -> *mut pg_sys::TupleTableSlot {
    let original = find(source).and_then(|keys| keys.borrow().original).expect("a scan lives as long as its join");
    // SAFETY: this is the node's own function. No value with a destructor is alive, so an error may jump out.
    unsafe {
        let row = original(source);
        record(source, row);
        row
    }
}

/// Collects the keys of a probe side, and then starts it again. Like [`next_row`], it has no guard.
unsafe extern "C-unwind" fn first_row(source: *mut pg_sys::PlanState) -> *mut pg_sys::TupleTableSlot {
    let original = find(source).and_then(|keys| keys.borrow().original).expect("a scan lives as long as its join");
    // SAFETY: this is the node's own function. No value with a destructor is alive, so an error may jump out.
    unsafe {
        while record(source, original(source)) {}
        restart(source, Some(original));
        original(source)
    }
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
    let JoinKeys { original, keys, bytes, is_complete, .. } = &mut *shared.borrow_mut();
    // SAFETY: the row is deformed before it is read, and each key has the type of its attribute.
    unsafe {
        if row.is_null() || u32::from((*row).tts_flags) & pg_sys::TTS_FLAG_EMPTY != 0 {
            *is_complete = true;
            return false;
        }
        pg_sys::slot_getallattrs(row);
        for key in keys.iter_mut().filter(|key| !*(*row).tts_isnull.add(key.position)) {
            let value = *(*row).tts_values.add(key.position);
            *bytes += KEY_BYTES + if key.ty == ColumnType::Text { io::with_varlena(value, <[u8]>::len) } else { 0 };
            key.values.push(Some(PgMemoryContexts::For((*(*source).state).es_query_cxt).switch_to(|_| match key.ty {
                ColumnType::Text => pg_sys::pg_detoast_datum_copy(value.cast_mut_ptr()).into(),
                ColumnType::Uuid => pgrx::Uuid::from_bytes(io::uuid_bytes(value)).into_datum().unwrap_or(value),
                _ => value,
            })));
        }
        if *bytes > KEYS_MAX_BYTES {
            keys.clear();
            pg_sys::ExecSetExecProcNode(source, *original);
        }
        !keys.is_empty()
    }
}
