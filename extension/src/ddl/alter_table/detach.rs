//! DETACH PARTITION checks the foreign keys that refer to a partition after it has removed the link to the parent, and relies
//! on that change staying invisible. A scan of a real table makes it visible, so the keys are checked and released beforehand.

use pgrx::pg_sys::{self, Oid};

use crate::{
    catalog::real_tables,
    ddl::{dependencies, syntax},
    pg::{catalog, handles::OpenRel, locks, partition, privilege, tree::Tree, xact},
};

unsafe extern "C-unwind" {
    /// `catalog/pg_constraint.h`; not part of the generated bindings.
    fn ConstraintSetParentConstraint(child: Oid, parent: Oid, child_table: Oid);
}

/// The part of a foreign key that refers to one partition.
struct Reference {
    constraint: Oid,
    table: Oid,
    index: Oid,
}

pub fn prepare(parent: Option<Tree<pg_sys::RangeVar>>, detach: Tree<pg_sys::PartitionCmd>) {
    let (parent, table) = (syntax::resolve(parent), syntax::resolve(detach.name()));
    let is_attached = || partition::parent(table) == Some(parent);
    // A concurrent DETACH keeps the link during its check.
    if detach.concurrent()
        || xact::is_read_only()
        || !is_attached()
        || !privilege::owns_relation(parent, privilege::current_user())
    {
        return;
    }
    locks::relation_xact(parent);
    let has_real_parts =
        |table| catalog::with_descendants(table, pg_sys::NoLock).into_iter().any(real_tables::is_real_table);
    if !is_attached() || !references(table).iter().any(|key| has_real_parts(table) || has_real_parts(key.table)) {
        return;
    }
    locks::relation_xact(table);
    catalog::with_descendants(table, pg_sys::AccessExclusiveLock);
    let references = references(table);
    xact::with_snapshot(|| references.iter().for_each(|reference| reference.check(table)));
    references.iter().for_each(Reference::release);
}

fn references(partition: Oid) -> Vec<Reference> {
    let columns = [c"oid", c"conrelid", c"conindid", c"conparentid"];
    let keys =
        dependencies::scan(catalog::CONSTRAINTS, Oid::INVALID, &[(c"confrelid", partition)], columns).into_iter();
    keys.filter(|[.., parent]| *parent != 0)
        .map(|[constraint, table, index, _]| Reference {
            constraint: constraint.into(),
            table: table.into(),
            index: index.into(),
        })
        .collect()
}

impl Reference {
    /// Raises PostgreSQL's error if a row refers to one of the partition.
    fn check(&self, partition: Oid) {
        // SAFETY: both relations are open and locked, and the check reads only these fields of the trigger.
        unsafe {
            let mut trigger = pg_sys::Trigger {
                tgname: pg_sys::get_constraint_name(self.constraint),
                tgconstrrelid: partition,
                tgconstrindid: self.index,
                tgconstraint: self.constraint,
                ..Default::default()
            };
            let referencing = OpenRel::table(self.table, pg_sys::ShareLock);
            let referenced = OpenRel::open(partition, pg_sys::NoLock);
            pg_sys::RI_PartitionRemove_Check(&raw mut trigger, referencing.get().as_ptr(), referenced.get().as_ptr());
        }
    }

    fn release(&self) {
        let (id, internal) = (self.constraint, b'i' as std::ffi::c_char);
        let address = pg_sys::ObjectAddress { classId: catalog::CONSTRAINTS, objectId: id, objectSubId: 0 };
        // SAFETY: the constraint exists, because its tables are locked. The boundary turns an ERROR into a panic.
        unsafe {
            pg_sys::ffi::pg_guard_ffi_boundary(|| ConstraintSetParentConstraint(id, Oid::INVALID, Oid::INVALID));
            pg_sys::deleteDependencyRecordsForClass(catalog::CONSTRAINTS, id, catalog::CONSTRAINTS, internal);
            xact::see_last_command();
            pg_sys::performDeletion(&raw const address, pg_sys::DropBehavior::DROP_RESTRICT, 0);
        }
    }
}
