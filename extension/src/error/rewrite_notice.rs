//! Says beforehand that a statement rewrites data files, although it would leave the rows of a heap table alone.

use pgrx::{PgLogLevel, PgSqlErrorCode, pg_sys::panic::ErrorReport};

pub fn for_label(relation: &str, label: &str) {
    let reason = "The lake stores the label of an enum value instead of its number.";
    send(relation, &format!("with the label \"{label}\" are rewritten"), reason);
}

pub fn for_column(relation: &str, column: &str, reason: &str) {
    send(relation, &format!("are rewritten for column \"{column}\""), reason);
}

fn send(relation: &str, predicate: &str, reason: &str) {
    let message = format!("coldfront: {relation} stays locked while its cold rows {predicate}");
    ErrorReport::new(PgSqlErrorCode::ERRCODE_SUCCESSFUL_COMPLETION, message, pgrx::function_name!())
        .set_detail(reason)
        .report(PgLogLevel::NOTICE);
}
