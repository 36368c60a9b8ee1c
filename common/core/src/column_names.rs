//! The names that the columns of PostgreSQL have in an Iceberg table.
//!
//! A field has the name of its column unless other engines could not read it under that name. It then gets an *alias*,
//! which is the name followed by a hash of it. The column's name can be recovered from the alias, so no mapping has to
//! be stored, dumped or replicated. Requests and queries always use the names of the columns.

use twox_hash::XxHash64;

/// The metadata columns of Iceberg. Spark refuses to read a table's own column that has one of these names.
const METADATA_COLUMNS: [&str; 10] = [
    "_file",
    "_pos",
    "_deleted",
    "_spec_id",
    "_partition",
    "_change_type",
    "_change_ordinal",
    "_commit_snapshot_id",
    "_row_id",
    "_last_updated_sequence_number",
];

/// Returns the alias of a column. Aliases are stored in tables, so their form must never change.
pub fn alias(column: &str) -> String {
    format!("{column}_{:012x}", XxHash64::oneshot(0, column.as_bytes()) >> 16)
}

/// Returns the name of the column that a field stores.
pub fn of_field(field: &str) -> &str {
    match field.rsplit_once('_') {
        Some((column, hash)) if hash.len() == 12 && alias(column) == field => column,
        _ => field,
    }
}

/// Returns whether a column needs its alias, whichever other columns its table has.
pub fn is_reserved(column: &str) -> bool {
    of_field(column) != column || METADATA_COLUMNS.iter().any(|reserved| reserved.eq_ignore_ascii_case(column))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alias_leads_back_to_its_column() {
        for column in ["a", "A", "_", "_file", "é.x", "a_0123456789ab"] {
            assert_eq!(of_field(column), column);
            assert_eq!(of_field(&alias(column)), column);
            assert!(is_reserved(&alias(column)));
        }
        assert_eq!(alias("a"), "a_d24ec4f1a98c");
    }
}
