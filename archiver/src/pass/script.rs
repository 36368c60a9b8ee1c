//! Prints the statements of a pass or a restore for `--print-sql`. A value that is known only when they run appears as a
//! psql variable.

use coldfront_core::quote::literal;
use coldfront_program::table::Table;

use super::statements as sql;
use crate::db::WORK_ON;
use crate::lifecycle::Lifecycle;

const ATTEMPT: &str = ":attempt";
const RELATION: &str = ":relation";

/// Returns the statements of a pass over one table.
pub fn of_pass(lifecycle: &Lifecycle) -> String {
    let mut script = Script::new(&lifecycle.name());
    script.comment(&lifecycle.name().to_string());
    script.on_table(WORK_ON, &[]);
    let expires = lifecycle.retention_period.is_some();
    if lifecycle.time_column.is_some() {
        by_rows(&mut script, expires);
    } else {
        script.on_table(sql::PREMAKE, &[]);
        if lifecycle.hot_period.is_some() {
            by_partitions(&mut script, expires);
        } else if expires {
            script.on_table(sql::EXPIRED_PARTITIONS, &[]);
            script.comment("For each of these partitions:");
            script.on_table(sql::EXPIRE_PARTITION, &[":leaf"]);
        }
    }
    if lifecycle.hot_period.is_some() {
        script.on_table(sql::ANALYZE_COLD_TIER, &[]);
    }
    script.lines.join("\n")
}

/// Returns the statements that restore the cold rows from a time on.
pub fn of_restore(table: &Table, from: &str) -> String {
    let mut script = Script::new(table);
    script.on_table(WORK_ON, &[]);
    script.on_table(sql::HOLD_LAKE_TABLE, &[]);
    script.on_table(sql::RESTORE, &[&literal(from)]);
    script.on_table(sql::PURGE_INVISIBLE, &[]);
    script.lines.join("\n")
}

fn by_partitions(script: &mut Script, expires: bool) {
    script.on_table(sql::PREPARE_CONVERSION, &[]);
    script.on_table(sql::CONVERT, &[]);
    script.on_table(sql::HOLD_LAKE_TABLE, &[]);
    script.add(sql::DROP_STRAY_CAPTURES, &[]);
    script.comment("While this statement finds a range that is due:");
    script.on_table(sql::NEXT_CUTOFF, &["NULL"]);
    script.on_table(sql::OPEN_ATTEMPT, &[":'upper_bound'"]);
    script.add(sql::LEAVES, &[ATTEMPT]);
    script.add(sql::WATCH, &[ATTEMPT, ":leaf"]);
    script.add(sql::PURGE, &[ATTEMPT]);
    export(script);
    script.add(sql::NOTE_SNAPSHOT, &[ATTEMPT]);
    script.add(sql::REPLAY, &[ATTEMPT]);
    script.add(sql::REPLAY_AND_SUM, &[ATTEMPT]);
    script.add(sql::VERIFY, &[ATTEMPT, ":row_count", ":checksum"]);
    script.add(sql::NOTE_SNAPSHOT, &[ATTEMPT]);
    script.add("BEGIN", &[]);
    script.add(sql::LOCK_TIERS, &[ATTEMPT, "false"]);
    script.add(sql::CUT_OVER, &[ATTEMPT]);
    script.add("COMMIT", &[]);
    script.on_table(sql::HOLD_LAKE_TABLE, &[]);
    script.add(sql::DROP_PARTITIONS, &[ATTEMPT]);
    script.comment("Finally:");
    script.on_table(sql::PURGE_INVISIBLE, &[]);
    if expires {
        script.on_table(sql::EXPIRE_COLD, &[]);
    }
}

fn export(script: &mut Script) {
    script.add(sql::BEGIN_EXPORT, &[]);
    script.add(sql::EXPORT_SNAPSHOT, &[ATTEMPT]);
    script.add(sql::PIECES, &[ATTEMPT, ":export_jobs"]);
    script.comment("In each session that copies pieces:");
    script.add(sql::JOIN_EXPORT, &[":'snapshot'"]);
    script.comment("For each piece:");
    script.add(sql::BEGIN_EXPORT, &[]);
    script.add(&format!("{} :'snapshot'", sql::IMPORT_SNAPSHOT), &[]);
    script.add(sql::COPY_PIECE, &[ATTEMPT, ":'piece'"]);
    script.add("COMMIT", &[]);
    script.comment("In the first session again:");
    script.add(sql::AWAIT_EXPORT, &[":'snapshot'"]);
    script.add(sql::END_EXPORT, &[ATTEMPT, ":rows"]);
    script.add("COMMIT", &[]);
}

fn by_rows(script: &mut Script, expires: bool) {
    script.on_table(sql::ROW_TIERS, &[]);
    script.comment("For each of these relations:");
    script.add(sql::ADVANCE_CUTOFF, &[RELATION]);
    script.add(sql::HAS_ROWS_TO_RESTORE, &[RELATION]);
    script.comment("While that is true:");
    script.add(sql::RESTORE_ROWS, &[RELATION]);
    script.add(sql::LOWER_CUTOFF, &[RELATION]);
    script.comment("Then, until no phase is left:");
    script.add(sql::BEGIN_ROW_PASS, &[RELATION]);
    script.add(sql::MOVE_ROWS, &[RELATION, ":batch_rows", ":pass"]);
    script.add(sql::PACK_ROWS, &[RELATION, "", ":pass"]);
    script.add(sql::NEXT_ROW_PHASE, &[RELATION, "", ":pass", ":'in_phase'"]);
    if expires {
        script.comment("Finally:");
        script.on_table(sql::EXPIRE_ROWS, &[]);
    }
}

struct Script {
    /// The schema and the name of the table, as literals.
    table: [String; 2],
    lines: Vec<String>,
}

impl Script {
    fn new(table: &Table) -> Self {
        Self { table: [literal(&table.schema), literal(&table.name)], lines: Vec::new() }
    }

    fn comment(&mut self, text: &str) {
        // A line break in the name of a table would end the comment.
        self.lines.push(format!("-- {}", text.replace(['\n', '\r'], " ")));
    }

    fn add(&mut self, statement: &str, arguments: &[&str]) {
        self.lines.push(format!("{};", with_arguments(statement, arguments)));
    }

    /// Adds a statement whose first two parameters name the table.
    fn on_table(&mut self, statement: &str, more: &[&str]) {
        let [schema, name] = self.table.clone();
        self.add(statement, &[&[schema.as_str(), name.as_str()], more].concat());
    }
}

/// Replaces the parameters `$1` to `$9`. It reads the statement only once, because an argument can contain such text too.
fn with_arguments(statement: &str, arguments: &[&str]) -> String {
    let mut parts = statement.split('$');
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (digit, rest) = part.split_at(1);
        let number: usize = digit.parse().expect("a dollar sign in a statement begins a parameter");
        text.push_str(arguments[number - 1]);
        text.push_str(rest);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_looks_like_a_parameter_stays_text() {
        let table = Table { schema: "$2".to_owned(), name: "it's $3".to_owned() };
        let script = of_restore(&table, "2020-01-01");
        assert!(script.contains("_restore('$2', 'it''s $3', '2020-01-01'::text::timestamptz);"), "{script}");
    }
}
