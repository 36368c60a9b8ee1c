//! Chooses the columns that a foreign scan fetches from the engine.

use coldfront_core::types::ColumnType;
use pgrx::pg_sys;

use crate::{
    convert::target::column_type,
    error::Result,
    pg::catalog,
    scan::{keys::PlannedKey, output::Output},
};

/// Whether the statement writes to this relation.
pub(super) unsafe fn is_target(root: *mut pg_sys::PlannerInfo, relid: pg_sys::Index) -> bool {
    // SAFETY: `root` is the state of the running planner.
    unsafe {
        (*(*root).parse).resultRelation as pg_sys::Index == relid
            || pg_sys::bms_is_member(relid as i32, (*root).all_result_relids)
    }
}

/// Returns the columns that upper nodes and local clauses need, and whether row IDs are needed. A physical target list
/// names all columns, but nothing reads the others.
pub(super) unsafe fn outputs(
    rel: *mut pg_sys::RelOptInfo,
    relation: pg_sys::Oid,
    local: *mut pg_sys::List,
    is_target: bool,
    copies_rows: bool,
) -> Result<(Vec<Output>, bool)> {
    // SAFETY: the planner has locked the relation, and closing it does not release the lock.
    unsafe {
        let mut used: *mut pg_sys::Bitmapset = std::ptr::null_mut();
        pg_sys::pull_varattnos((*(*rel).reltarget).exprs.cast(), (*rel).relid, &raw mut used);
        pg_sys::pull_varattnos(local.cast(), (*rel).relid, &raw mut used);
        let opened = pg_sys::RelationIdGetRelation(relation);
        let offset = pg_sys::FirstLowInvalidHeapAttributeNumber;
        let whole_row = copies_rows || pg_sys::bms_is_member(-offset, used);
        let out = columns(opened, relation, |attribute| whole_row || pg_sys::bms_is_member(attribute - offset, used));
        pg_sys::RelationClose(opened);
        let ctid = pg_sys::bms_is_member(i32::from(pg_sys::SelfItemPointerAttributeNumber as i16) - offset, used);
        out.map(|outputs| (outputs, is_target || ctid))
    }
}

/// # Safety
/// `opened` is the open relation with the OID `relation`.
pub unsafe fn all_columns(opened: pg_sys::Relation, relation: pg_sys::Oid) -> Result<Vec<Output>> {
    // SAFETY: the relation is open.
    unsafe { columns(opened, relation, |_| true) }
}

/// Returns the column of each key.
pub fn key_columns(relation: pg_sys::Oid, keys: &[PlannedKey]) -> Result<Vec<Output>> {
    // SAFETY: the planner has locked the relation, and closing it does not release the lock.
    unsafe {
        let opened = pg_sys::RelationIdGetRelation(relation);
        let one = |key: &PlannedKey| columns(opened, relation, |attribute| key.attribute() == Some(attribute as i16));
        let found: Result<Vec<Vec<Output>>> = keys.iter().map(one).collect();
        pg_sys::RelationClose(opened);
        found.map(|columns| columns.concat())
    }
}

/// Returns the columns whose attribute numbers satisfy `is_wanted`.
///
/// # Safety
/// `opened` is the open relation with the OID `relation`.
unsafe fn columns(
    opened: pg_sys::Relation,
    relation: pg_sys::Oid,
    is_wanted: impl Fn(i32) -> bool,
) -> Result<Vec<Output>> {
    // SAFETY: the descriptor is valid while the relation is open.
    unsafe {
        let descriptor = (*opened).rd_att;
        let mut out = Vec::new();
        for i in 0..(*descriptor).natts {
            let attribute = crate::pg::compat::attribute(descriptor, i);
            if (*attribute).attisdropped || !is_wanted(i + 1) {
                continue;
            }
            let (name, typmod) = (catalog::text((*attribute).attname.data.as_ptr()), (*attribute).atttypmod);
            let ty = match column_type((*attribute).atttypid, typmod, relation, &name)? {
                ColumnType::Jsonb if catalog::is_nested(relation, (i + 1) as i16) => ColumnType::Nested,
                ty => ty,
            };
            out.push(Output::Column { attribute: (i + 1) as i16, ty, typmod, name });
        }
        Ok(out)
    }
}

/// Returns the SELECT clause of a base scan.
pub fn select_list(outputs: &[Output], with_row_ids: bool) -> String {
    let mut items: Vec<String> = outputs.iter().map(Output::of_table).collect();
    if with_row_ids {
        items.extend(["filename".to_owned(), "file_row_number".to_owned()]);
    }
    if items.is_empty() {
        // The engine requires a column even if PostgreSQL only counts the rows.
        items.push("TRUE".to_owned());
    }
    format!("SELECT {}", items.join(", "))
}
