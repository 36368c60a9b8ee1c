//! SQL functions that talk to the engine.

use arrow_array::RecordBatch;
use arrow_buffer::Buffer;
use arrow_ipc::reader::StreamDecoder;
use coldfront_core::{
    frame::{Kind, Query, Scope},
    ident::{NO_NAMESPACE, TableRef},
    quote, sqlstate,
};
use pgrx::{AnyElement, iter::SetOfIterator, pg_extern, pg_sys};

use super::rows;
use crate::{
    client::Interrupts,
    embedded,
    error::{Error, OrRaise, Result},
    lake,
    pg::{catalog, io, locks, privilege, xact},
    session::{self, Write},
    txn::{
        self,
        joint::{self, Change},
    },
};

/// Rows of a `coldfront.raw_query` that its notice shows.
const RAW_ROWS_SHOWN: usize = 1_000;

#[pg_extern]
fn _claim_iceberg_lock(table_ref: &str) {
    txn::lock_table(&parse(table_ref));
}

#[pg_extern]
fn _try_session_lock(key: i64) -> bool {
    locks::try_session(key)
}

#[pg_extern]
fn _session_unlock(key: i64) -> bool {
    locks::release_session(key)
}

#[pg_extern]
fn _share_lock(key: i64) {
    locks::advisory_xact_shared(key);
}

#[pg_extern]
fn _lock_relation(relation: pg_sys::Oid) {
    let user = privilege::current_user();
    if !privilege::owns_relation(relation, user) {
        let (schema, name) = catalog::schema_and_name(relation);
        let relation = format!("{}.{}", quote::ident(&schema), quote::ident(&name));
        Error::value("42501", format!("coldfront: must be owner of {relation}")).raise();
    }
    locks::relation_xact(relation);
}

#[pg_extern]
fn _exec_iceberg_with_claim(table_ref: &str, sql: &str) -> i64 {
    let table = parse(table_ref);
    txn::refuse_read_only(table_ref);
    lake::require_configured().or_raise();
    txn::lock_table(&table);
    let changed = session::exec(sql, &table, kind_of(sql)).map_err(|e| explain_existing(e, &table)).or_raise();
    i64::try_from(changed).unwrap_or(i64::MAX)
}

#[pg_extern]
fn _note_cutover(table_ref: &str, settled_by: i64) {
    joint::note(&parse(table_ref), Change::Cutoff { settled_by }).or_raise();
}

#[pg_extern]
fn _changes_are_unseen(table_ref: &str) {
    let table = parse(table_ref);
    session::with(|s| s.txn.unseen.push(table));
}

/// Whether a statement changes rows or what the table consists of, by its first word.
fn kind_of(sql: &str) -> Write {
    let first = sql.split_whitespace().next().unwrap_or_default().to_ascii_uppercase();
    if matches!(first.as_str(), "CREATE" | "ALTER" | "DROP") { Write::Unseen } else { Write::Rows }
}

/// Drops a table in the lake once the transaction has committed; false if the lake does not have it any more.
#[pg_extern]
fn _drop_lake_table(table_ref: &str, purge: bool) -> bool {
    let table = parse(table_ref);
    txn::lock_table(&table);
    if session::with(|s| s.txn.log.has_made(&table)) {
        session::with(|s| s.drop_own(&table)).or_raise();
        return true;
    }
    txn::drops::queue(&table, purge).or_raise()
}

/// Whether the transaction has dropped a table that it created.
#[pg_extern]
fn _drops_lake_table(table_ref: &str) -> bool {
    session::with(|s| s.txn.log.has_dropped(&parse(table_ref)))
}

/// A table that only the lake knows is a puzzle to someone who looks in PostgreSQL.
fn explain_existing(error: Error, table: &TableRef) -> Error {
    if error.sqlstate() != sqlstate::DUPLICATE_TABLE {
        return error.on_relation(&table.to_string());
    }
    Error::refused(
        sqlstate::DUPLICATE_TABLE,
        format!("coldfront: the lake already has a table {table}"),
        "Another database or an earlier installation made it. Choose another name or schema; drop it in the catalog only if nobody needs its rows.",
    )
}

/// The directory of the lake whose catalog is a table of this database; NULL where the lake is another one.
#[pg_extern]
fn _embedded_warehouse() -> Option<String> {
    embedded::is_used().then(embedded::warehouse)
}

#[pg_extern]
fn _create_namespace(namespace: &str) {
    txn::refuse_read_only(namespace);
    lake::require_configured().or_raise();
    if embedded::is_used() {
        return embedded::create_namespace(namespace).or_raise();
    }
    session::create_namespace(&quote::ident(namespace)).or_raise();
}

/// Id of a table's current snapshot as the catalog has it now; NULL for an empty table.
#[pg_extern]
fn _lake_head(table_ref: &str) -> Option<i64> {
    lake::require_configured().or_raise();
    session::ensure_connected().or_raise();
    session::with(|s| s.table_stats(&parse(table_ref), true)).or_raise().snapshot
}

/// Why the engine cannot write to a table that another program made; NULL if it can.
#[pg_extern]
fn _lake_obstacle(table_ref: &str) -> Option<String> {
    lake::require_configured().or_raise();
    session::ensure_connected().or_raise();
    let table = session::with(|s| s.table_stats(&parse(table_ref), true)).or_raise();
    match table.format {
        1 => Some("has format version 1, which knows no deletes".to_owned()),
        3.. => Some("has a format version above 2".to_owned()),
        _ if table.sorted => Some("has a sort order, which its writers have to keep".to_owned()),
        _ => table.obstacle,
    }
}

/// Columns of a table that another program made, by which the engine would leave out files that have the rows.
#[pg_extern]
fn _lake_misplaced(table_ref: &str) -> Vec<String> {
    lake::require_configured().or_raise();
    session::ensure_connected().or_raise();
    session::with(|s| s.table_stats(&parse(table_ref), true)).or_raise().misplaced
}

/// Whether the catalog knows a snapshot of a table.
#[pg_extern]
fn _lake_has_snapshot(table_ref: &str, snapshot: i64) -> bool {
    lake::require_configured().or_raise();
    session::ensure_connected().or_raise();
    session::with(|s| s.has_snapshot(&parse(table_ref), snapshot)).or_raise()
}

#[pg_extern]
fn ensure_attached() {
    lake::require_configured().or_raise();
    let sql = "SELECT database_name FROM duckdb_databases() WHERE database_name = 'ice'";
    if collect(sql, Scope::Read(0), 1, rows::rows).or_raise().is_none_or(|rows| rows.is_empty()) {
        Error::refused(
            sqlstate::UNDEFINED_OBJECT,
            "coldfront: the Iceberg catalog could not be attached",
            "Check coldfront.warehouse and coldfront.lakekeeper_endpoint.",
        )
        .raise();
    }
    let nothing = TableRef::new(NO_NAMESPACE, "nothing");
    let unless_missing = |error: Error| match error.sqlstate() {
        sqlstate::UNDEFINED_TABLE | sqlstate::UNDEFINED_SCHEMA => Ok(()),
        _ => Err(error),
    };
    // Whether the catalog answers: DuckDB remembers what is missing, and asks no more.
    session::with(|s| s.table_stats(&nothing, true)).map(|_| ()).or_else(unless_missing).or_raise();
    // Whether there is such a warehouse: some catalogs accept any until DuckDB looks something up in it.
    let sql = format!("SELECT 1 FROM {nothing}");
    collect(&sql, Scope::Read(0), 1, rows::rows).map(|_| ()).or_else(unless_missing).or_raise();
}

#[pg_extern]
fn raw_query(sql: &str) {
    let run = |sql: &str| collect(sql, Scope::Write, RAW_ROWS_SHOWN + 1, rows::rows).or_raise();
    let rows = run(sql).or_else(|| {
        let query = sql.trim_end().trim_end_matches(';');
        run(&format!("SELECT CAST(COLUMNS(*) AS VARCHAR) FROM ({query}) AS q"))
    });
    let shown = rows.into_iter().flatten().take(RAW_ROWS_SHOWN + 1);
    let mut lines: Vec<String> =
        shown.map(|row| row.into_iter().map(rows::Value::text).collect::<Vec<_>>().join(" | ")).collect();
    if lines.len() > RAW_ROWS_SHOWN {
        lines.truncate(RAW_ROWS_SHOWN);
        lines.push(format!("(only the first {RAW_ROWS_SHOWN} rows are shown)"));
    }
    pgrx::notice!("{}", lines.join("\n"));
}

#[pg_extern]
fn query(sql: &str) -> SetOfIterator<'static, AnyElement> {
    // A transaction with one snapshot reads the state that it also writes to.
    let in_transaction = xact::uses_one_snapshot() || session::with(|s| s.txn.writes > 0);
    let scope = if in_transaction { Scope::Write } else { Scope::Read(0) };
    let plain = format!("SELECT * FROM ({sql}) AS q");
    let rows = match collect(&plain, scope, usize::MAX, rows::objects) {
        Ok(Some(rows)) => rows,
        Err(error) if scope == Scope::Write || error.sqlstate() != sqlstate::FEATURE_NOT_SUPPORTED => error.raise(),
        // The engine knows JSON of every type, if not always exactly.
        _ => {
            let wrapped = format!("SELECT CAST(to_json(q) AS VARCHAR) FROM ({sql}) AS q");
            let texts = collect(&wrapped, scope, usize::MAX, rows::rows).or_raise().unwrap_or_default();
            texts.into_iter().flatten().map(rows::Value::text).collect()
        }
    };
    SetOfIterator::new(rows.into_iter().filter_map(|json| io::jsonb(&json)))
}

#[pg_extern]
fn iceberg_scan(table: &str) -> SetOfIterator<'static, AnyElement> {
    query(&format!("SELECT * FROM {}", quoted_path(table).or_raise()))
}

/// The table that a reference of the registry names.
pub fn parse(table_ref: &str) -> TableRef {
    TableRef::parse(table_ref)
        .map_err(|e| Error::value(sqlstate::INVALID_PARAMETER, format!("coldfront: {e}")))
        .or_raise()
}

/// Quotes the parts of a dotted name; parts may be quoted already.
fn quoted_path(path: &str) -> Result<String> {
    let mut parts = vec![String::new()];
    let mut quoted = false;
    let mut chars = path.chars().peekable();
    while let Some(c) = chars.next() {
        let part = parts.last_mut().expect("there is always a part");
        match c {
            '"' if quoted && chars.next_if_eq(&'"').is_some() => part.push('"'),
            '"' => quoted = !quoted,
            '.' if !quoted => parts.push(String::new()),
            other => part.push(other),
        }
    }
    if quoted || parts.iter().any(String::is_empty) {
        return Err(Error::refused(
            sqlstate::INVALID_PARAMETER,
            format!("coldfront: \"{path}\" is not a table name"),
            "Write ice.namespace.table, with double quotes around parts that need them.",
        ));
    }
    Ok(parts.iter().map(|part| quote::ident(part)).collect::<Vec<_>>().join("."))
}

/// Rows of a query, as text, in the state that the transaction writes to.
pub fn rows_for_write(sql: &str) -> Result<Vec<Vec<String>>> {
    rows_as_text(sql, Scope::Write)
}

/// The same in the newest state.
pub fn rows_now(sql: &str) -> Result<Vec<Vec<String>>> {
    rows_as_text(sql, Scope::Read(0))
}

fn rows_as_text(sql: &str, scope: Scope) -> Result<Vec<Vec<String>>> {
    let rows = collect(sql, scope, usize::MAX, rows::rows)?.unwrap_or_default();
    Ok(rows.into_iter().map(|row| row.into_iter().map(rows::Value::text).collect()).collect())
}

/// Whether a statement only reads, by its first word.
fn is_query(sql: &str) -> bool {
    let first = sql.trim_start().split(|c: char| !c.is_ascii_alphabetic()).next().unwrap_or_default();
    ["SELECT", "FROM", "VALUES", "DESCRIBE", "SHOW", "SUMMARIZE"].iter().any(|word| word.eq_ignore_ascii_case(first))
}

/// Runs a statement and collects about `limit` rows as `convert` makes them; None for a query with types that are not known here.
fn collect<T>(
    sql: &str,
    scope: Scope,
    limit: usize,
    convert: impl Fn(&RecordBatch) -> Result<Vec<T>>,
) -> Result<Option<Vec<T>>> {
    let mut out = Vec::new();
    let mut take = |batch: &RecordBatch| {
        out.extend(convert(batch)?);
        Ok(out.len() < limit)
    };
    let is_known = read_batches(sql, scope, rows::are_known, &mut take)?;
    Ok(is_known.then_some(out))
}

/// Runs a statement and hands its rows to `take`, as long as that wants more; false for a query with a schema that is not accepted.
pub fn read_batches(
    sql: &str,
    scope: Scope,
    accepts: impl Fn(&arrow_schema::Schema) -> bool,
    take: &mut dyn FnMut(&RecordBatch) -> Result<bool>,
) -> Result<bool> {
    session::ensure_connected()?;
    let unreadable =
        |e: arrow_schema::ArrowError| Error::EngineLost { cause: format!("The engine's rows could not be read: {e}.") };
    let mut decoder = StreamDecoder::new();
    let stream = session::with(|s| {
        s.refuse_doomed()?;
        s.txn.used = true;
        // Snapshot 0 stands for "a fresh one".
        let scope = match scope {
            Scope::Read(_) => Scope::Read(s.new_snapshot()),
            Scope::Write => Scope::Write,
        };
        let stream = s.new_stream();
        s.tell_places(scope, sql)?;
        let release = s.take_released();
        let request = Query {
            stream,
            scope,
            sql: sql.to_owned(),
            shortcut: None,
            pick: None,
            tracked: Vec::new(),
            delivery: Default::default(),
            release,
        };
        let call = |c: &mut crate::client::Connection| c.call(Kind::Query, Kind::Schema, &request, Interrupts::Serve);
        let frame = if scope == Scope::Write { s.write_call(call)? } else { call(s.connection()?)? };
        if let Scope::Read(snapshot) = scope {
            s.release_snapshot(snapshot);
        } else if !is_query(sql) {
            // Which tables it wrote to is the engine's knowledge.
            s.txn.raw_writes += 1;
            s.wrote(None);
        }
        decoder.decode(&mut Buffer::from_vec(frame.payload)).map_err(unreadable)?;
        Ok(stream)
    })?;
    if is_query(sql) && decoder.schema().is_some_and(|schema| !accepts(&schema)) {
        session::with(|s| s.close_stream(stream));
        return Ok(false);
    }
    loop {
        let frame = session::with(|s| s.fetch(stream))?;
        if frame.kind == Kind::End {
            return Ok(true);
        }
        if let Some(batch) = decoder.decode(&mut Buffer::from_vec(frame.payload)).map_err(unreadable)?
            && !take(&batch)?
        {
            session::with(|s| s.close_stream(stream));
            return Ok(true);
        }
    }
}
