//! What the transaction wrote to the lake, kept so that it can be written again.
//!
//! The engine has no savepoints. Where a savepoint is rolled back to, the engine's transaction is rolled back as a whole, and
//! before it is used again what came before the savepoint is written once more. Nothing here talks to the engine.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use crate::{ident::TableRef, quote};

/// Rows that are kept for a transaction, in bytes. Beyond that, a savepoint after them cannot be rolled back to.
const ROWS_BYTES_MAX: usize = 64 << 20;

/// The number under which a statement's rows are sent again; those of a statement that runs begin at 1.
pub const INPUT: u64 = 0;

/// Up to so many statements are repeated one by one, each with files of its own, so that changes of their rows can be repeated too.
const ALONE_MAX: usize = 20;

/// A statement that wrote to the lake.
#[derive(Debug, Default)]
pub struct Statement {
    /// The table that it is about.
    table: Option<TableRef>,
    /// It does nothing itself, but the table was made by the transaction and is dropped here.
    is_end: bool,
    /// Its SQL, up to the name of its input and behind it; all of it where it has none.
    sql: (String, String),
    /// Rows in Arrow's format.
    pub rows: Option<Messages>,
    pub is_insert: bool,
    /// Rows that it changed.
    pub changed: u64,
    /// Data files whose rows it changed.
    pub read: BTreeSet<String>,
    /// Data files that it wrote, also those of earlier runs.
    pub written: BTreeSet<String>,
    /// Each of its runs writes one data file with the same rows in the same order.
    has_places: bool,
}

/// An input as it was sent.
#[derive(Debug, Default)]
pub struct Messages {
    pub schema: Vec<u8>,
    pub batches: Vec<Vec<u8>>,
    bytes: usize,
    /// There were more rows than are kept.
    is_cut: bool,
}

impl Messages {
    pub fn new(schema: Vec<u8>) -> Self {
        Self { schema, ..Self::default() }
    }

    pub fn push(&mut self, batch: Vec<u8>) {
        self.bytes += batch.len();
        if self.is_cut || self.bytes > ROWS_BYTES_MAX {
            self.is_cut = true;
            self.batches = Vec::new();
        } else {
            self.batches.push(batch);
        }
    }
}

/// All statements of a transaction that wrote, in order; None for one that cannot be repeated.
#[derive(Debug, Default)]
pub struct Log {
    statements: Vec<Option<Statement>>,
    bytes: usize,
}

impl Log {
    pub fn push(&mut self, mut statement: Option<Statement>) {
        let rows = statement.as_ref().and_then(|s| s.rows.as_ref());
        let (bytes, is_cut) = rows.map_or((0, false), |rows| (rows.bytes, rows.is_cut));
        if is_cut || self.bytes + bytes > ROWS_BYTES_MAX {
            statement = None;
        }
        if let Some(statement) = &mut statement {
            // Rows of an input keep their order; those that an UPDATE finds may come in another one.
            statement.has_places = statement.written.len() == 1 && (statement.is_insert || statement.changed == 1);
            self.bytes += bytes;
        }
        self.statements.push(statement);
    }

    /// Forgets what came after the first `count` statements; false if those cannot be repeated.
    pub fn cut(&mut self, count: usize) -> bool {
        let (mut written, ended) = (BTreeMap::new(), ended(&self.statements[..count]));
        for (_, statement) in self.statements[..count].iter().enumerate().filter(|(at, _)| !ended.contains(at)) {
            let Some(statement) = statement else { return false };
            if statement.read.iter().any(|file| written.get(file) == Some(&false)) {
                return false;
            }
            written.extend(statement.written.iter().map(|file| (file, statement.has_places)));
        }
        self.statements.truncate(count);
        self.bytes = self.statements.iter().flatten().filter_map(|s| s.rows.as_ref()).map(|rows| rows.bytes).sum();
        true
    }

    /// Whether these statements have made a table, and it is there.
    pub fn has_made(&self, table: &TableRef) -> bool {
        self.last_definition(table).is_some_and(Statement::makes_table)
    }

    /// Whether these statements have dropped a table of the lake.
    pub fn has_dropped(&self, table: &TableRef) -> bool {
        self.last_definition(table).is_some_and(Statement::drops_table)
    }

    fn last_definition(&self, table: &TableRef) -> Option<&Statement> {
        let is_one = |s: &&Statement| s.is_end || s.makes_table() || s.drops_table();
        self.statements.iter().flatten().filter(|s| s.table.as_ref() == Some(table)).rev().find(is_one)
    }

    /// The statements in groups that are sent as one, without those about tables that are gone again. Many INSERTs of the same kind that follow each other cost what one does.
    pub fn groups(&self) -> Vec<Range<usize>> {
        let read: BTreeSet<&String> = self.statements.iter().flatten().flat_map(|s| &s.read).collect();
        let is_free = |s: &Statement| s.is_insert && s.written.iter().all(|file| !read.contains(file));
        let joins = |a: &Statement, b: &Statement| {
            let schema = |s: &Statement| s.rows.as_ref().map(|rows| rows.schema.clone());
            is_free(a) && is_free(b) && a.sql == b.sql && schema(a) == schema(b)
        };
        let (mut groups, ended): (Vec<Range<usize>>, _) = (Vec::new(), ended(&self.statements));
        for at in (0..self.statements.len()).filter(|at| !ended.contains(at)) {
            match (groups.last_mut(), at.checked_sub(1).and_then(|before| self.get(before)), self.get(at)) {
                (Some(last), Some(a), Some(b))
                    if last.end == at && self.statements.len() > ALONE_MAX && joins(a, b) =>
                {
                    last.end = at + 1;
                }
                _ => groups.push(at..at + 1),
            }
        }
        groups
    }

    pub fn get(&self, at: usize) -> Option<&Statement> {
        self.statements.get(at)?.as_ref()
    }

    /// Notes which files a group wrote when it was repeated, and what their names were before.
    pub fn repeated(&mut self, group: Range<usize>, files: &[String], renamed: &mut BTreeMap<String, String>) {
        let is_alone = group.len() == 1;
        for statement in self.statements[group].iter_mut().flatten() {
            statement.has_places &= is_alone && files.len() == 1;
            if statement.has_places {
                renamed.extend(statement.written.iter().map(|old| (old.clone(), files[0].clone())));
            }
            statement.written.extend(files.iter().cloned());
        }
    }
}

/// Places of statements about tables that were made and dropped again among them.
fn ended(statements: &[Option<Statement>]) -> BTreeSet<usize> {
    let mut found = BTreeSet::new();
    for (at, end) in statements.iter().enumerate().filter_map(|(at, s)| Some((at, s.as_ref().filter(|s| s.is_end)?))) {
        let is_same = |at: &usize| statements[*at].as_ref().is_some_and(|s| s.table == end.table);
        let made =
            (0..at).rev().filter(is_same).find(|at| statements[*at].as_ref().is_some_and(Statement::makes_table));
        found.extend((made.unwrap_or(at)..=at).filter(is_same));
    }
    found
}

impl Statement {
    /// The same, about a table.
    pub fn of(self, table: &TableRef) -> Self {
        Self { table: Some(table.clone()), ..self }
    }

    /// Says that a table is gone which the transaction itself had made.
    pub fn end_of(table: &TableRef) -> Self {
        Self { is_end: true, ..Self::default().of(table) }
    }

    fn makes_table(&self) -> bool {
        self.sql.0.starts_with("CREATE TABLE ")
    }

    fn drops_table(&self) -> bool {
        self.sql.0.starts_with("DROP TABLE ")
    }

    /// The engine's statement `sql`, which reads `source`.
    pub fn new(sql: &str, source: &str) -> Self {
        let (before, after) = sql.rsplit_once(source).unwrap_or((sql, ""));
        Self { sql: (before.to_owned(), after.to_owned()), ..Self::default() }
    }

    /// SQL that repeats the statement; `renamed` has the present names of files that were written again.
    pub fn sql_again(&self, renamed: &BTreeMap<String, String>) -> String {
        let (before, after) = &self.sql;
        if self.rows.is_none() {
            return before.clone();
        }
        let names = self.read.iter().filter_map(|old| Some((old, renamed.get(old)?)));
        let cases: String =
            names.map(|(old, new)| format!(" WHEN {} THEN {}", quote::literal(old), quote::literal(new))).collect();
        match cases.is_empty() {
            true => format!("{before}coldfront_input({INPUT}){after}"),
            false => format!(
                "{before}(SELECT * REPLACE (CASE f{cases} ELSE f END AS f) FROM coldfront_input({INPUT})){after}"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn statement(sql: &str, changed: u64, read: &[&str], written: &[&str]) -> Statement {
        Statement {
            rows: Some(Messages::new(vec![1])),
            is_insert: sql.starts_with("INSERT"),
            changed,
            read: read.iter().map(|name| (*name).to_owned()).collect(),
            written: written.iter().map(|name| (*name).to_owned()).collect(),
            ..Statement::new(sql, "coldfront_input(7)")
        }
    }

    fn insert(file: &str) -> Statement {
        statement("INSERT INTO t SELECT s.\"coldfront_input(7)\" FROM coldfront_input(7) AS s", 3, &[], &[file])
    }

    fn log(statements: impl IntoIterator<Item = Statement>) -> Log {
        let mut log = Log::default();
        statements.into_iter().for_each(|statement| log.push(Some(statement)));
        log
    }

    #[test]
    fn changes_of_own_rows_follow_them_to_their_new_file() {
        let update = "UPDATE t SET a = 1 FROM coldfront_input(7) AS s WHERE t.filename = s.f";
        let mut log =
            log([insert("a"), statement(update, 1, &["a", "old"], &["b"]), statement(update, 1, &["b"], &["c"])]);
        assert!(log.cut(3));
        let again = |log: &mut Log, name: &str| -> Vec<String> {
            let mut renamed = BTreeMap::new();
            let mut sql = Vec::new();
            for group in log.groups() {
                sql.push(log.get(group.start).unwrap().sql_again(&renamed));
                log.repeated(group.clone(), &[format!("{name}{}", group.start)], &mut renamed);
            }
            sql
        };
        let sql = again(&mut log, "x");
        assert_eq!(sql[0], "INSERT INTO t SELECT s.\"coldfront_input(7)\" FROM coldfront_input(0) AS s");
        assert!(
            sql[1].contains("(CASE f WHEN 'a' THEN 'x0' ELSE f END AS f)") && sql[2].contains("WHEN 'b' THEN 'x1'")
        );
        log.push(Some(statement(update, 1, &["x0"], &["d"])));
        assert!(log.cut(4));
        let sql = again(&mut log, "y");
        assert!(sql[1].contains("WHEN 'a' THEN 'y0'") && sql[3].contains("WHEN 'x0' THEN 'y0'"));
    }

    #[test]
    fn rows_without_a_known_place_cannot_be_changed_again() {
        let update = |changed, read: &str| statement("UPDATE t FROM coldfront_input(7) AS s", changed, &[read], &["b"]);
        assert!(!log([update(2, "old"), update(1, "b")]).cut(2));
        assert!(log([update(2, "old"), update(1, "b")]).cut(1));
        assert!(!log([statement("INSERT coldfront_input(7)", 9, &[], &["a", "c"]), update(1, "c")]).cut(2));
    }

    #[test]
    fn many_inserts_are_one_and_a_statement_that_is_not_known_ends_it() {
        let mut log = log((0..30).map(|i| insert(&i.to_string())));
        assert_eq!(log.groups(), std::slice::from_ref(&(0..30)));
        log.push(Some(statement("DELETE FROM t USING coldfront_input(7) AS s", 1, &["4"], &[])));
        assert_eq!(log.groups(), [0..4, 4..5, 5..30, 30..31]);
        log.push(None);
        assert!(!log.cut(32) && log.cut(31) && log.cut(2));
        assert_eq!(log.groups(), [0..1, 1..2]);
    }

    #[test]
    fn a_table_that_came_and_went_is_not_made_again() {
        let (t, u) = (TableRef::new("a", "t"), TableRef::new("a", "u"));
        let make = |table: &TableRef| Statement::new(&format!("CREATE TABLE {table} (id INTEGER)"), "").of(table);
        let mut log = log([make(&u), make(&t), insert("a").of(&t), insert("b").of(&u), Statement::end_of(&t)]);
        assert!(log.has_made(&u) && !log.has_made(&t) && !log.has_dropped(&t));
        assert_eq!(log.groups(), [0..1, 3..4]);
        // Back to a savepoint before its end.
        assert!(log.cut(4) && log.has_made(&t));
        assert_eq!(log.groups(), [0..1, 1..2, 2..3, 3..4]);
        log.push(Some(Statement::end_of(&t)));
        log.push(Some(make(&t)));
        assert!(log.cut(6) && log.has_made(&t));
        assert_eq!(log.groups(), [0..1, 3..4, 5..6]);
        log.push(Some(Statement::new("DROP TABLE x", "").of(&u)));
        assert!(log.has_dropped(&u) && !log.has_made(&u));
    }

    #[test]
    fn more_rows_than_are_kept_cannot_be_repeated() {
        let mut rows = Messages::new(vec![]);
        for _ in 0..=ROWS_BYTES_MAX >> 20 {
            rows.push(vec![0; 1 << 20]);
        }
        assert!(rows.batches.is_empty());
        let mut log = log([insert("a")]);
        log.push(Some(Statement { rows: Some(rows), ..insert("b") }));
        assert!(!log.cut(2) && log.cut(1));
    }
}
