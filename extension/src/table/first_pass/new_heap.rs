//! Creates the heap that will replace a table's own, and completes that replacement.

use std::{ffi::CString, ptr::null_mut};

use pgrx::pg_sys::{self, Datum, Oid};

use super::relations::{self, BLOCK_MAPS, CHANGES, HOT, SCHEMA, SUMS};
use crate::{
    delta::row_versions::Moved,
    error::Result,
    pg::{
        catalog,
        handles::{OpenRel, Rel},
        node,
        predicate::{self, Locks},
        syscache,
        tuples::{self, Row},
        xact,
    },
    txn::joint,
    validity::Facts,
};

unsafe extern "C-unwind" {
    /// `catalog/toasting.h`; not part of the generated bindings.
    fn NewHeapCreateToastTable(relation: Oid, options: Datum, lock: pg_sys::LOCKMODE, former_toast: Oid);
    /// `parser/parse_utilcmd.h`; likewise.
    fn generateClonedIndexStmt(
        table: *mut pg_sys::RangeVar,
        index: pg_sys::Relation,
        columns: *const pg_sys::AttrMap,
        constraint: *mut Oid,
    ) -> *mut pg_sys::IndexStmt;
}

/// The new heap has the table's columns in the same positions, including the dropped ones, which no statement could create.
/// It has no constraints and no defaults.
pub fn create(table: Oid) -> Oid {
    let name = CString::new(relations::name(HOT, table)).expect("the name has only letters and digits");
    let schema = CString::new(SCHEMA).expect("the name has only letters");
    // SAFETY: the table is open, and the arguments are those with which PostgreSQL creates a heap for a rewrite.
    catalog::with_relation(table, pg_sys::AccessShareLock, |opened| unsafe {
        let (class, none) = (opened.class(), Oid::INVALID);
        let created = pg_sys::heap_create_with_catalog(
            name.as_ptr(),
            pg_sys::get_namespace_oid(schema.as_ptr(), false),
            class.reltablespace,
            none,
            none,
            none,
            class.relowner,
            pg_sys::HEAP_TABLE_AM_OID,
            pg_sys::CreateTupleDescCopy(opened.descriptor().as_ptr()),
            null_mut(),
            pg_sys::RELKIND_RELATION as _,
            class.relpersistence,
            false,
            false,
            pg_sys::OnCommitAction::ONCOMMIT_NOOP,
            Datum::null(),
            false,
            false,
            true,
            none,
            null_mut(),
        );
        xact::see_last_command();
        let lock = pg_sys::AccessExclusiveLock as i32;
        pg_sys::ffi::pg_guard_ffi_boundary(|| NewHeapCreateToastTable(created, Datum::null(), lock, none));
        created
    })
}

/// Builds the counterpart of an index on the new heap. It is never unique, because its blocks are brought up to date one by
/// one, and the files of an index do not depend on that. The counterpart of an invalid index is empty.
///
/// The definition is copied from the catalog. Its text would not do, because `NULLIF` and others cannot name the schema of
/// their operator, and the table would get an index that was built with another one.
pub fn create_index(heap: Oid, original: Oid, name: &str) -> Oid {
    // SAFETY: the index and the heap are open, and the heap has the columns of the index's table in the same positions.
    unsafe {
        let clone = |opened: Rel<'_>| {
            let descriptor = opened.descriptor().as_ptr();
            let columns = pg_sys::build_attrmap_by_name(descriptor, descriptor, false);
            let original = OpenRel::open(original, pg_sys::AccessShareLock);
            let index = original.get();
            let statement = pg_sys::ffi::pg_guard_ffi_boundary(|| {
                generateClonedIndexStmt(null_mut(), index.as_ptr(), columns, null_mut())
            });
            name_collations(statement, index);
            if !index.index_form().is_valid {
                (*statement).whereClause = pg_sys::makeBoolConst(false, false);
            }

            statement
        };
        let cloned = &*catalog::with_relation(heap, pg_sys::ShareLock, clone);
        let statement = &mut *node::make::<pg_sys::IndexStmt>();
        (statement.idxname, statement.transformed) = (node::c_string(name), true);
        (statement.accessMethod, statement.tableSpace) = (cloned.accessMethod, cloned.tableSpace);
        (statement.indexParams, statement.indexIncludingParams) = (cloned.indexParams, cloned.indexIncludingParams);
        (statement.options, statement.whereClause) = (cloned.options, cloned.whereClause);
        let none = Oid::INVALID;
        let created = pg_sys::DefineIndex(heap, statement, none, none, none, -1, false, false, false, false, true);
        xact::see_last_command();
        assert_eq!(key_order(created.objectId), key_order(original), "the new index must sort like its original");
        created.objectId
    }
}

/// A cloned definition omits a collation that is the default of its type, and would get that of the column instead.
unsafe fn name_collations(statement: *mut pg_sys::IndexStmt, index: Rel<'_>) {
    // SAFETY: the statement has an element for each key column of the open index, and the key of the cache is an OID.
    unsafe {
        for (at, key) in node::members::<pg_sys::IndexElem>((*statement).indexParams).into_iter().enumerate() {
            let collation = index.key_column(at).collation;
            let schema = |row: &Row| row.oid(pg_sys::Anum_pg_collation_collnamespace as i16);
            if let Some(schema) = tuples::cached(pg_sys::SysCacheIdentifier::COLLOID, [collation.into()], schema) {
                let names = [pg_sys::get_namespace_name(schema), pg_sys::get_collation_name(collation)];
                (*key).collation = node::list(names.map(|name| pg_sys::makeString(name)));
            }
        }
    }
}

/// Returns the operator family, the collation and the direction of each key column.
fn key_order(index: Oid) -> Vec<(Oid, Oid, i16)> {
    catalog::with_relation(index, pg_sys::AccessShareLock, |opened| {
        opened.key_columns().map(|column| (column.family, column.collation, column.options)).collect()
    })
}

/// Describes what the copies depend on. If that changes, they are of no use: the rows have other TIDs or columns, or the
/// lake has other text for them, as after the renaming of an enum's label.
pub fn basis(table: Oid) -> i64 {
    let mut facts = Facts::new();
    // The block maps name rows of the new heap, and none of these tables may have been truncated.
    for own in [BLOCK_MAPS, CHANGES, HOT, SUMS].into_iter().filter_map(|kind| relations::find(kind, table)) {
        facts.add_text(&format!("{:?}", syscache::class(own).map(|class| class.relfilenode)));
    }
    catalog::with_relation(table, pg_sys::AccessShareLock, |opened| {
        let class = opened.class();
        facts.add_text(&format!("{:?}", (class.relfilenode, class.reltablespace, class.relowner)));
        for column in opened.descriptor().attributes() {
            let name = catalog::name(&column.attname);
            facts.add_text(&format!(
                "{:?}",
                (name, column.atttypid, column.atttypmod, column.attcollation, column.attstorage)
            ));
            facts.add_type(column.atttypid);
        }
    });
    facts.finish().fingerprint.cast_signed()
}

/// Tells those who rely on the TIDs or the versions of the table's rows that all of them have changed. The caller has locked
/// the table exclusively, and replaces its files in this transaction.
pub fn announce(table: Oid, foreign_table: Oid) -> Result<()> {
    catalog::with_relation(table, pg_sys::NoLock, |opened| {
        Locks::of(opened).widen();
        for index in opened.indexes() {
            catalog::with_relation(index, pg_sys::AccessExclusiveLock, predicate::transfer_to_table);
        }
    });
    Moved::to_new_heap().record(table);
    joint::note_new_heap(table, &catalog::cold_table(foreign_table).table)
}
