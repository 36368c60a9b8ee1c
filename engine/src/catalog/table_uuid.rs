//! Identifies each relation's Iceberg table by its permanent UUID. A different catalog, or the same one later, may have
//! an unrelated table of the same name, which must not be read or written.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use coldfront_core::frame::TableIdentity;

use super::table::{TableKey, key};

/// The uuid that PostgreSQL expects, by table.
#[derive(Default)]
pub struct ExpectedUuids(Mutex<HashMap<TableKey, String>>);

impl ExpectedUuids {
    /// Records the UUIDs that a backend sends before a request.
    pub fn tell(&self, tables: Vec<TableIdentity>) {
        let mut known = self.lock();
        for TableIdentity { table, uuid } in tables {
            let key = (table.namespace, table.name);
            match uuid {
                Some(uuid) => known.insert(key, uuid),
                None => known.remove(&key),
            };
        }
    }

    /// Whether the catalog's UUID differs from the expected one. Some tables of format version 1 have no UUID.
    pub fn is_other(&self, namespace: &[String], name: &str, shown: Option<&str>) -> bool {
        let known = self.lock();
        let expected = known.get(&key(namespace, name));
        expected.zip(shown).is_some_and(|(expected, shown)| !expected.eq_ignore_ascii_case(shown))
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<TableKey, String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use coldfront_core::ident::TableRef;

    use super::*;

    #[test]
    fn only_another_uuid_is_another_table() {
        let bound = ExpectedUuids::default();
        let tell = |uuid: Option<&str>| {
            bound.tell(vec![TableIdentity { table: TableRef::new("a.b", "t"), uuid: uuid.map(str::to_owned) }]);
        };
        let is_other = |shown| bound.is_other(&["a".into(), "b".into()], "t", shown);
        assert!(!is_other(Some("u1")), "nothing is expected");
        tell(Some("u1"));
        assert!(!is_other(Some("U1")) && !is_other(None) && is_other(Some("u2")));
        assert!(!bound.is_other(&["a".into()], "t", Some("u2")), "a table of another namespace");
        tell(None);
        assert!(!is_other(Some("u2")));
    }
}
