//! Tells which tombstones name a row of the heap part as their successor, if the table may have equal rows.
//!
//! The delta's index finds tombstones by the [identity](super::row_identity) of their successors, which equal rows share. A
//! statement that changes thousands of those would read all their tombstones for each. The transaction therefore keeps the
//! *group* of each identity, ordered by TID, and adds the tombstones that it writes itself.
//!
//! A group may list a tombstone that has changed since, so its users read each one again. It lacks none of a row that is
//! older than the group, because a tombstone is as old as its successor.

use std::{
    cell::RefCell,
    collections::{BTreeSet, HashMap},
};

use pgrx::pg_sys::{ItemPointerData, Oid, TransactionId};

use crate::{
    engine::rowid,
    pg::{
        handles::{Snapshot, Visibility},
        inval, xact,
    },
};

/// After this many new groups, those with fewer than the second number of tombstones are dropped.
const NEW_GROUPS_MAX: usize = 4096;
const KEPT_LINKS_MIN: usize = 8;

/// A version of a row in the heap part.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct HeapRow {
    pub at: ItemPointerData,
    /// The transaction that has written it. If the row is frozen, the ID may have wrapped around, and must not be looked up.
    pub xmin: TransactionId,
    pub is_frozen: bool,
    /// Its identity, and whether no other row can have that.
    pub hash: i64,
    pub is_unique: bool,
    /// The table has columns to which a foreign key could refer.
    pub has_key: bool,
}

/// The packed TID of a successor, and the ID of the cold row that it replaces.
pub type Link = (u64, u64);

pub struct Group {
    links: BTreeSet<Link>,
    /// The links that have not been found to lead to an equal row yet.
    pub doubtful: Vec<Link>,
    /// All transactions before this one had ended when the group was read.
    horizon: TransactionId,
    /// So had those that the statement's snapshot saw, and the writer of the row for which the group was read.
    visibility: Option<Visibility>,
    writer: Option<TransactionId>,
}

impl Group {
    pub fn is_empty(&self) -> bool {
        self.links.is_empty()
    }

    /// Returns the links of a row. Unless it has an equal, a row with a key may be the target of a foreign key, whose locks
    /// must be found even if the row has moved.
    pub fn links_to(&self, row: HeapRow) -> Vec<Link> {
        let at = rowid::from_item_pointer(row.at);
        match row.has_key && self.links.len() == 1 {
            true => self.links.iter().copied().collect(),
            false => self.links.range((at, 0)..=(at, u64::MAX)).copied().collect(),
        }
    }

    fn is_complete_for(&self, HeapRow { xmin, is_frozen, .. }: HeapRow) -> bool {
        if xact::precedes(xmin, self.horizon) || self.writer == Some(xmin) {
            return true;
        }
        // VACUUM may have frozen a row that is newer than the group. An ID that seems to lie in the future has wrapped around.
        if is_frozen {
            return !xact::precedes(xmin, (xact::next_id() as u32).into());
        }
        let is_seen = |active: Snapshot<'_>| self.visibility == Some(active.visibility()) && !active.misses(xmin);
        xact::is_own(xmin) || Snapshot::with_active(|active| active.is_some_and(is_seen))
    }
}

#[derive(Default)]
struct Groups {
    /// The key is a delta and an identity.
    all: HashMap<(Oid, i64), Group>,
    /// The size of the map after small groups were last dropped.
    kept: usize,
    /// The value of [`inval::changes`]. CLUSTER gives all rows other TIDs.
    changes: u64,
}

thread_local! {
    static GROUPS: RefCell<Option<Groups>> = const { RefCell::new(None) };
}

/// Must be called when a transaction ends, after a rollback, and when rows get other TIDs. Cannot fail.
pub fn forget() {
    GROUPS.take();
}

/// Passes the group of a row to `f`, which must not write tombstones. `read` lists the links that a snapshot sees.
pub fn with_group<T>(
    delta: Oid,
    row: HeapRow,
    read: impl FnOnce(Snapshot<'_>) -> Vec<Link>,
    f: impl FnOnce(&mut Group) -> T,
) -> T {
    let (key, changes) = ((delta, row.hash), inval::changes());
    let known = GROUPS.with_borrow_mut(|groups| {
        groups.take_if(|groups| groups.changes != changes);
        groups.as_mut()?.all.remove(&key)
    });
    let mut group = known.filter(|group| group.is_complete_for(row)).unwrap_or_else(|| {
        let visibility = Snapshot::with_active(|active| active.map(Snapshot::visibility));
        xact::with_newest_snapshot(|snapshot| {
            let (doubtful, writer) =
                (read(snapshot), Some(row.xmin).filter(|xmin| row.is_frozen || !snapshot.misses(*xmin)));
            Group { links: doubtful.iter().copied().collect(), doubtful, horizon: snapshot.xmin(), visibility, writer }
        })
    });
    let result = f(&mut group);
    GROUPS.with_borrow_mut(|groups| {
        let Groups { all, kept, .. } = groups.get_or_insert_with(|| Groups { changes, ..Groups::default() });
        if all.len() >= 2 * *kept + NEW_GROUPS_MAX {
            all.retain(|_, group| group.links.len() >= KEPT_LINKS_MIN);
            *kept = all.len();
        }
        all.insert(key, group);
    });
    result
}

fn change(delta: Oid, hash: i64, f: impl FnOnce(&mut Group)) {
    GROUPS.with_borrow_mut(|groups| groups.as_mut().and_then(|it| it.all.get_mut(&(delta, hash))).map(f));
}

/// Records a tombstone that this transaction has written for a successor with an identity.
pub fn add(delta: Oid, hash: i64, link: impl FnOnce() -> Link) {
    change(delta, hash, |group| _ = group.links.insert(link()));
}

/// Records that a tombstone has another successor now, or none.
pub fn remove(delta: Oid, hash: i64, link: impl FnOnce() -> Link) {
    change(delta, hash, |group| _ = group.links.remove(&link()));
}
