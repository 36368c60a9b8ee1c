//! Remaps schema IDs so that the ID which DuckDB picks for a new schema is always free.
//!
//! DuckDB uses the current ID plus one, and fails if that is taken. This happens after a table returns to an earlier
//! set of columns, because DuckDB then correctly makes the earlier schema current again. The gateway therefore adds a
//! large offset to the IDs of all schemas except the current one, and removes it from DuckDB's commits.
//!
//! The catalog assigns the ID of a new schema, regardless of the commit. A commit therefore refers to it as the last
//! one added (-1 in `set-current-schema`, see the Iceberg REST specification). Snapshots in the same commit omit the
//! ID, which the table specification allows (section "Snapshots").

use serde::Serialize;
use serde_json::Value;

use super::head::{Object, number, parsed};

/// The offset for schemas that are not current. Real IDs are sequential, but some tables got one at or above this value
/// from a transaction that dropped a column and added another. Those tables use twice the offset.
const ID_OFFSET: i64 = 1 << 24;

/// A schema as DuckDB sees it.
#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Schema<'a> {
    schema_id: i64,
    #[serde(flatten)]
    rest: Object<'a>,
}

/// Returns the table's schemas with remapped IDs, or `None` if they cannot be parsed.
pub fn shown<'a>(metadata: &Object<'a>) -> Option<Vec<Schema<'a>>> {
    let current = number(metadata, "current-schema-id");
    let offset = if current.is_some_and(|id| id >= ID_OFFSET) { 2 * ID_OFFSET } else { ID_OFFSET };
    let show = |mut rest: Object<'a>| {
        let id = number(&rest, "schema-id")?;
        rest.remove("schema-id");
        let is_current = current.is_none_or(|current| current == id);
        Some(Schema { schema_id: if is_current { id } else { id + offset }, rest })
    };
    parsed::<Vec<Object>>(metadata, "schemas")?.into_iter().map(show).collect()
}

/// Restores the real IDs in the body of a commit. Returns `None` if nothing changes.
pub fn put_back(body: &[u8]) -> Option<Vec<u8>> {
    if !std::str::from_utf8(body).ok()?.contains("set-current-schema") {
        return None;
    }
    let mut commit: Value = serde_json::from_slice(body).ok()?;
    let mut changed = false;
    match commit.get_mut("table-changes") {
        Some(tables) => tables.as_array_mut()?.iter_mut().for_each(|table| changed |= put_back_in(table)),
        None => changed = put_back_in(&mut commit),
    }
    changed.then(|| serde_json::to_vec(&commit).ok())?
}

/// Restores the IDs for one table, and returns true if any changed. A new table has no remapped schemas.
fn put_back_in(table: &mut Value) -> bool {
    let is_new = |requirement: &Value| requirement["type"] == "assert-create";
    if table.get("requirements").and_then(Value::as_array).is_some_and(|r| r.iter().any(is_new)) {
        return false;
    }
    let Some(updates) = table.get_mut("updates").and_then(Value::as_array_mut) else { return false };
    let (mut added, mut changed) = (Vec::new(), false);
    for update in updates {
        match update["action"].as_str() {
            Some("add-schema") => {
                let Some(id) = update["schema"]["schema-id"].as_i64() else { continue };
                added.push(id);
                // This ID was derived from an old schema that the same commit made current. The catalog assigns the
                // next free one.
                if real_id(id) != id {
                    update["schema"]["schema-id"] = real_id(id).into();
                    changed = true;
                }
            }
            Some("set-current-schema") => {
                let Some(id) = update["schema-id"].as_i64() else { continue };
                let real = if added.last() == Some(&id) { -1 } else { real_id(id) };
                update["schema-id"] = real.into();
                changed |= real != id;
            }
            Some("add-snapshot") => {
                let Some(snapshot) = update["snapshot"].as_object_mut() else { continue };
                let Some(id) = snapshot.get("schema-id").and_then(Value::as_i64) else { continue };
                if added.contains(&id) {
                    snapshot.remove("schema-id");
                } else {
                    snapshot.insert("schema-id".into(), real_id(id).into());
                }
                changed |= added.contains(&id) || real_id(id) != id;
            }
            _ => {}
        }
    }
    changed
}

fn real_id(id: i64) -> i64 {
    match id {
        id if id >= 2 * ID_OFFSET => id - 2 * ID_OFFSET,
        id if id >= ID_OFFSET => id - ID_OFFSET,
        id => id,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn sent(commit: &Value) -> Option<Value> {
        put_back(commit.to_string().as_bytes()).map(|body| serde_json::from_slice(&body).unwrap())
    }

    #[test]
    fn an_added_schema_is_the_last_one_and_an_old_one_has_its_id_again() {
        let add = json!({"action": "add-schema", "schema": {"schema-id": 1, "fields": []}, "last-column-id": 7});
        let set = |id: i64| json!({"action": "set-current-schema", "schema-id": id});
        let snapshot = |of: Value| json!({"action": "add-snapshot", "snapshot": of});
        let id = 9_007_199_254_740_993_i64;
        let incoming = json!({"table-changes": [
            {"identifier": {"namespace": ["n"], "name": "a"}, "requirements": [{"type": "assert-table-uuid"}],
             "updates": [add, set(1), snapshot(json!({"snapshot-id": id, "schema-id": 1}))]},
            {"updates": [set(ID_OFFSET + 4), snapshot(json!({"snapshot-id": 8, "schema-id": ID_OFFSET + 4}))]},
            {"updates": [snapshot(json!({"snapshot-id": 8, "schema-id": 1}))]}]});
        let expected = json!({"table-changes": [
            {"identifier": {"namespace": ["n"], "name": "a"}, "requirements": [{"type": "assert-table-uuid"}],
             "updates": [add, set(-1), snapshot(json!({"snapshot-id": id}))]},
            {"updates": [set(4), snapshot(json!({"snapshot-id": 8, "schema-id": 4}))]},
            {"updates": [snapshot(json!({"snapshot-id": 8, "schema-id": 1}))]}]});
        assert_eq!(sent(&incoming), Some(expected));
        assert_eq!(sent(&json!({"updates": [add, set(1)]})), Some(json!({"updates": [add, set(-1)]})));
    }

    #[test]
    fn a_schema_that_follows_on_an_old_one_gets_an_id_near_it() {
        let add = |id: i64| json!({"action": "add-schema", "schema": {"schema-id": id}});
        let set = |id: i64| json!({"action": "set-current-schema", "schema-id": id});
        let incoming = json!({"updates": [set(ID_OFFSET), add(ID_OFFSET + 1), set(ID_OFFSET + 1)]});
        assert_eq!(sent(&incoming), Some(json!({"updates": [set(0), add(1), set(-1)]})));
    }

    #[test]
    fn ids_that_are_far_away_themselves_stay_apart() {
        let metadata =
            json!({"current-schema-id": ID_OFFSET + 1, "schemas": [{"schema-id": 1}, {"schema-id": ID_OFFSET + 1}]})
                .to_string();
        let shown = shown(&serde_json::from_str(&metadata).unwrap()).unwrap();
        assert_eq!(shown.iter().map(|schema| schema.schema_id).collect::<Vec<_>>(), [1 + 2 * ID_OFFSET, 1 + ID_OFFSET]);
        assert_eq!(real_id(1 + 2 * ID_OFFSET), 1);
    }

    #[test]
    fn what_needs_nothing_stays_as_it_is() {
        let add = json!({"action": "add-schema", "schema": {"schema-id": 0}});
        let set = json!({"action": "set-current-schema", "schema-id": 0});
        let made = json!({"table-changes": [{"requirements": [{"type": "assert-create"}], "updates": [add, set]}]});
        for commit in [made, json!({"updates": [set]}), json!({"updates": 7, "x": "set-current-schema"}), json!([])] {
            assert_eq!(sent(&commit), None, "{commit}");
        }
        assert_eq!(put_back(b"set-current-schema"), None);
    }
}
