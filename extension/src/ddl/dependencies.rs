//! Reads the dependencies between objects. The scans use the catalog snapshot, as PostgreSQL's own deletions do, so they are
//! current at every isolation level.

use std::{collections::HashSet, ffi::CStr};

use pgrx::pg_sys::{self, Datum, Oid};

use crate::pg::interrupts;

/// The OIDs of catalogs and their indexes that the generated bindings lack.
const DEPEND: Oid = Oid::from_u32(2608);
const DEPENDER_INDEX: Oid = Oid::from_u32(2673);
const REFERENCE_INDEX: Oid = Oid::from_u32(2674);
const SHARED_DEPEND: Oid = Oid::from_u32(1214);
const SHARED_REFERENCE_INDEX: Oid = Oid::from_u32(1233);
pub const CONSTRAINTS: Oid = Oid::from_u32(2606);

/// A row of a system catalog, or a column of a relation.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Object {
    pub class: Oid,
    pub id: Oid,
    /// Zero stands for the whole object.
    pub column: i16,
}

impl Object {
    pub fn relation(id: Oid) -> Self {
        Self { class: pg_sys::RelationRelationId, id, column: 0 }
    }

    /// Returns the OID if the object is a whole relation.
    pub fn as_relation(self) -> Option<Oid> {
        (self == Self::relation(self.id)).then_some(self.id)
    }

    /// Returns the objects that depend on this one, each with the type of its dependency.
    pub fn dependents(self) -> Vec<(Self, u8)> {
        self.neighbors(
            REFERENCE_INDEX,
            [c"refclassid", c"refobjid", c"refobjsubid"],
            [c"classid", c"objid", c"objsubid"],
        )
    }

    /// Returns the objects without which this one cannot be dropped, such as the view of a rule or the extension of a member.
    fn wholes(self) -> Vec<Self> {
        let used = self.neighbors(
            DEPENDER_INDEX,
            [c"classid", c"objid", c"objsubid"],
            [c"refclassid", c"refobjid", c"refobjsubid"],
        );
        // SAFETY: only the backend's single thread accesses these variables.
        let updated = unsafe { if pg_sys::creating_extension { pg_sys::CurrentExtensionObject } else { Oid::INVALID } };
        let is_whole = |(other, kind): &(Self, u8)| match kind {
            // The columns of a partition key are parts of their own table.
            b'i' => *other != self,
            b'e' => other.id != updated,
            _ => false,
        };
        used.into_iter().filter(is_whole).map(|(other, _)| other).collect()
    }

    fn neighbors(self, index: Oid, own: [&CStr; 3], other: [&CStr; 3]) -> Vec<(Self, u8)> {
        let columns = [own[2], other[0], other[1], other[2], c"deptype"];
        let rows = scan(DEPEND, index, &[(own[0], self.class), (own[1], self.id)], columns).into_iter();
        rows.filter(|[column, ..]| self.column == 0 || *column as i16 == self.column)
            .map(|[_, class, id, column, kind]| {
                (Self { class: class.into(), id: id.into(), column: column as i16 }, kind as u8)
            })
            .collect()
    }
}

/// Returns the objects that go with a drop of `roots`, including those. Each comes after the object through which it was
/// reached. Objects that PostgreSQL would refuse to drop are left out.
pub fn dropped_with(roots: &[Object], cascades: bool) -> Vec<Object> {
    let mut found: Vec<_> = roots.iter().copied().filter(|root| root.wholes().is_empty()).collect();
    let (mut seen, mut next): (HashSet<_>, _) = (found.iter().copied().collect(), 0);
    while let Some(&object) = found.get(next) {
        interrupts::serve();
        let dependents = object.dependents().into_iter().filter(|(_, kind)| cascades || *kind != b'n');
        let wholes = if cascades { object.wholes() } else { Vec::new() };
        found.extend(dependents.map(|(other, _)| other).chain(wholes).filter(|other| seen.insert(*other)));
        next += 1;
    }
    found
}

/// Returns the objects of this database that a role owns.
pub fn owned_by(role: Oid) -> Vec<Object> {
    let keys = [(c"refclassid", pg_sys::AuthIdRelationId), (c"refobjid", role)];
    let rows = scan(SHARED_DEPEND, SHARED_REFERENCE_INDEX, &keys, [c"dbid", c"classid", c"objid", c"deptype"]);
    // SAFETY: the variable is constant in a connected backend.
    let this_database = unsafe { pg_sys::MyDatabaseId }.to_u32();
    rows.into_iter()
        .filter(|[database, .., kind]| *database == this_database && *kind as u8 == b'o')
        .map(|[_, class, id, _]| Object { class: class.into(), id: id.into(), column: 0 })
        .collect()
}

/// Returns columns of the catalog rows that have the given OIDs. Each column must be an OID, an integer or a `"char"`.
pub fn scan<const N: usize>(catalog: Oid, index: Oid, keys: &[(&CStr, Oid)], columns: [&CStr; N]) -> Vec<[u32; N]> {
    // SAFETY: the catalog is open during the scan, all keys are initialized, and no datum is dereferenced.
    unsafe {
        let number = |name: &CStr| pg_sys::get_attnum(catalog, name.as_ptr());
        let (columns, mut wanted) = (columns.map(number), vec![pg_sys::ScanKeyData::default(); keys.len()]);
        for (key, (name, value)) in wanted.iter_mut().zip(keys) {
            let equal = pg_sys::BTEqualStrategyNumber as u16;
            pg_sys::ScanKeyInit(key, number(name), equal, pg_sys::F_OIDEQ.into(), Datum::from(*value));
        }
        let relation = pg_sys::table_open(catalog, pg_sys::AccessShareLock as i32);
        let (has_index, latest, count) = (index != Oid::INVALID, std::ptr::null_mut(), wanted.len() as i32);
        let scan = pg_sys::systable_beginscan(relation, index, has_index, latest, count, wanted.as_mut_ptr());
        let value = |row, column: i16| pg_sys::heap_getattr(row, column.into(), (*relation).rd_att, &mut false).value();
        let rows = std::iter::from_fn(|| Some(pg_sys::systable_getnext(scan)).filter(|row| !row.is_null()))
            .map(|row| columns.map(|column| value(row, column) as u32))
            .collect();
        pg_sys::systable_endscan(scan);
        pg_sys::table_close(relation, pg_sys::AccessShareLock as i32);
        rows
    }
}
