//! Adds columns of type `list<float>`, for which DuckDB has no ALTER TABLE.
//!
//! `coldfront._add_lake_column` adds a boolean column under a marked name and renames it. In the commit, the renamed column is
//! replaced by a list with new field ids. To Iceberg the placeholder is then a dropped column, so data files that contain it stay
//! valid. It holds only NULLs, because DuckDB cannot cast a list to a boolean.

use serde_json::{Value, json};

/// The beginning of a placeholder's first name.
const MARK: &str = "coldfront_placeholder_for_a_list_of_floats_";
/// A marked name is longer than any name in PostgreSQL, so no user's column has one.
const NAME_MAX_BYTES: usize = 63;

/// The body of a commit with lists in place of placeholders; None if it has none.
pub fn substitute(body: &[u8]) -> Option<Vec<u8>> {
    if !std::str::from_utf8(body).ok()?.contains(MARK) {
        return None;
    }
    let mut commit: Value = serde_json::from_slice(body).ok()?;
    match commit.get_mut("table-changes") {
        Some(tables) => tables.as_array_mut()?.iter_mut().for_each(substitute_in),
        None => substitute_in(&mut commit),
    }
    serde_json::to_vec(&commit).ok()
}

fn substitute_in(table: &mut Value) {
    let Some(updates) = table.get_mut("updates").and_then(Value::as_array_mut) else { return };
    let Some(last_id) = updates.iter().filter_map(|update| update["last-column-id"].as_i64()).max() else { return };
    let mut placeholders = Vec::new();
    let mut highest_id = None;
    for update in updates {
        let Some(fields) = update.pointer_mut("/schema/fields").and_then(Value::as_array_mut) else { continue };
        for field in fields {
            if field["name"].as_str().is_some_and(|name| name.starts_with(MARK) && name.len() > NAME_MAX_BYTES) {
                placeholders.push(field["id"].clone());
            } else if let Some(nth) = placeholders.iter().position(|id| *id == field["id"]) {
                let id = last_id + 2 * nth as i64 + 1;
                field["id"] = id.into();
                field["type"] =
                    json!({"type": "list", "element-id": id + 1, "element": "float", "element-required": false});
                highest_id = highest_id.max(Some(id + 1));
            }
        }
        if let Some(id) = highest_id {
            update["last-column-id"] = id.into();
        }
    }
}
