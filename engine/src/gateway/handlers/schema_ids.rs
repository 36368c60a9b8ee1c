//! Ids of schemas, as DuckDB has to see them: so that the one it gives to a new schema is free.
//!
//! For DuckDB that is the current one's plus one, and it refuses where it is taken. So it is once columns became what they
//! were before: DuckDB finds the schema that was the same and makes it current again, as it should. Therefore all schemas but
//! the current one are shown with ids far away, and what DuckDB says of them is put back in its commits.
//!
//! An added schema gets its id from the catalog, whatever the commit says. So a commit speaks of it as of the last one
//! added (-1 in `set-current-schema`: Iceberg's REST specification), and snapshots of the same commit leave it out, which
//! they may (table specification, "Snapshots").

use serde::Serialize;
use serde_json::Value;

use super::head::{Object, number, parsed};

/// What is added to the ids of schemas that are not current. Real ids are given one after the other; but some tables have one
/// from here on, by a transaction that dropped a column and added another. Those are shown from twice this on.
const FAR: i64 = 1 << 24;

/// A schema as DuckDB sees it.
#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Schema<'a> {
    schema_id: i64,
    #[serde(flatten)]
    rest: Object<'a>,
}

/// The schemas of a table's metadata; None if they are not understood.
pub fn shown<'a>(metadata: &Object<'a>) -> Option<Vec<Schema<'a>>> {
    let current = number(metadata, "current-schema-id");
    let far = if current.is_some_and(|id| id >= FAR) { 2 * FAR } else { FAR };
    let show = |mut rest: Object<'a>| {
        let id = number(&rest, "schema-id")?;
        rest.remove("schema-id");
        let is_current = current.is_none_or(|current| current == id);
        Some(Schema { schema_id: if is_current { id } else { id + far }, rest })
    };
    parsed::<Vec<Object>>(metadata, "schemas")?.into_iter().map(show).collect()
}

/// The body of a commit as the catalog has to see it; None if that is how it is.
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

/// The same for one table's part; whether it changed. A table that is being made has no other schemas.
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
                // It follows on one that was made current again in the same commit. The catalog takes the next free one.
                if near(id) != id {
                    update["schema"]["schema-id"] = near(id).into();
                    changed = true;
                }
            }
            Some("set-current-schema") => {
                let Some(id) = update["schema-id"].as_i64() else { continue };
                let real = if added.last() == Some(&id) { -1 } else { near(id) };
                update["schema-id"] = real.into();
                changed |= real != id;
            }
            Some("add-snapshot") => {
                let Some(snapshot) = update["snapshot"].as_object_mut() else { continue };
                let Some(id) = snapshot.get("schema-id").and_then(Value::as_i64) else { continue };
                if added.contains(&id) {
                    snapshot.remove("schema-id");
                } else {
                    snapshot.insert("schema-id".into(), near(id).into());
                }
                changed |= added.contains(&id) || near(id) != id;
            }
            _ => {}
        }
    }
    changed
}

fn near(id: i64) -> i64 {
    match id {
        id if id >= 2 * FAR => id - 2 * FAR,
        id if id >= FAR => id - FAR,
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
        let asked = json!({"table-changes": [
            {"identifier": {"namespace": ["n"], "name": "a"}, "requirements": [{"type": "assert-table-uuid"}],
             "updates": [add, set(1), snapshot(json!({"snapshot-id": id, "schema-id": 1}))]},
            {"updates": [set(FAR + 4), snapshot(json!({"snapshot-id": 8, "schema-id": FAR + 4}))]},
            {"updates": [snapshot(json!({"snapshot-id": 8, "schema-id": 1}))]}]});
        let expected = json!({"table-changes": [
            {"identifier": {"namespace": ["n"], "name": "a"}, "requirements": [{"type": "assert-table-uuid"}],
             "updates": [add, set(-1), snapshot(json!({"snapshot-id": id}))]},
            {"updates": [set(4), snapshot(json!({"snapshot-id": 8, "schema-id": 4}))]},
            {"updates": [snapshot(json!({"snapshot-id": 8, "schema-id": 1}))]}]});
        assert_eq!(sent(&asked), Some(expected));
        assert_eq!(sent(&json!({"updates": [add, set(1)]})), Some(json!({"updates": [add, set(-1)]})));
    }

    #[test]
    fn a_schema_that_follows_on_an_old_one_gets_an_id_near_it() {
        let add = |id: i64| json!({"action": "add-schema", "schema": {"schema-id": id}});
        let set = |id: i64| json!({"action": "set-current-schema", "schema-id": id});
        let asked = json!({"updates": [set(FAR), add(FAR + 1), set(FAR + 1)]});
        assert_eq!(sent(&asked), Some(json!({"updates": [set(0), add(1), set(-1)]})));
    }

    #[test]
    fn ids_that_are_far_away_themselves_stay_apart() {
        let metadata =
            json!({"current-schema-id": FAR + 1, "schemas": [{"schema-id": 1}, {"schema-id": FAR + 1}]}).to_string();
        let shown = shown(&serde_json::from_str(&metadata).unwrap()).unwrap();
        assert_eq!(shown.iter().map(|schema| schema.schema_id).collect::<Vec<_>>(), [1 + 2 * FAR, 1 + FAR]);
        assert_eq!(near(1 + 2 * FAR), 1);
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
