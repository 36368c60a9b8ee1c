//! Shows pg_dump a table with cold rows as a heap table that has all its rows.
//!
//! pg_dump decides from the catalogs which objects to write, and has no interface for extensions. In its transaction, each
//! catalog that describes such a table is therefore replaced by a query, which `sql/dumps/dump_catalogs.sql` builds.
//! The catalogs are found by their names, so the rest of a query may differ between versions of pg_dump.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    ptr::null_mut,
};

use coldfront_core::sqlstate;
use pgrx::{
    FromDatum, IntoDatum, Spi,
    datum::DatumWithOid,
    pg_guard,
    pg_sys::{self},
};

use super::dump_start;
use crate::{
    catalog::{installation, registry, table::Table},
    ddl::{guard::list_partitions, syntax},
    delta::heap_part,
    error::{Error, OrRaise},
    gucs::dumps,
    pg::{
        catalog, config, node, privilege, process, subxact,
        tree::{List, Tree, Walk},
        xact,
    },
    rollup,
};

/// The catalogs that `coldfront._catalog_in_dump()` may replace.
const CATALOGS: [&str; 10] = [
    "pg_attrdef",
    "pg_attribute",
    "pg_class",
    "pg_constraint",
    "pg_extension",
    "pg_proc",
    "pg_rewrite",
    "pg_seclabel",
    "pg_seclabels",
    "pg_trigger",
];

/// The start of the query with which pg_dump resolves a pattern of `--include-foreign-data`.
const SERVER_SEARCH: &str = "SELECT oid FROM pg_catalog.pg_foreign_server s";
/// Its replacement. pg_dump fails if nothing matches, but must not read our foreign tables, or it would have their rows twice.
const SERVERS_WITHOUT_OURS: &str = "SELECT CASE WHEN s.srvname OPERATOR(pg_catalog.<>) 'coldfront' THEN s.oid \
                                    ELSE 0::pg_catalog.oid END AS oid FROM pg_catalog.pg_foreign_server s";

thread_local! {
    static INCLUDES_FOREIGN_DATA: Cell<bool> = const { Cell::new(false) };
    /// The relations whose columns pg_dump has asked for, which include all that it dumps.
    static DESCRIBED: RefCell<BTreeSet<u32>> = const { RefCell::new(BTreeSet::new()) };
    /// Its queries for the patterns of its options, each with the schemas of the search path as an array literal.
    static PATTERNS: RefCell<Vec<(String, String)>> = const { RefCell::new(Vec::new()) };
    static HAS_DATA: Cell<bool> = const { Cell::new(false) };
    /// Whether pg_dump has asked for the definition of a view, which it does before it reads any rows.
    static HAS_VIEWS: Cell<bool> = const { Cell::new(false) };
    /// The replacements of catalogs in this transaction. Each of them takes a look at all tables.
    static KNOWN: RefCell<BTreeMap<&'static str, Option<String>>> = const { RefCell::new(BTreeMap::new()) };
}

/// Notes that pg_dump has begun its transaction.
pub(super) fn begin() {
    KNOWN.take();
    DESCRIBED.take();
    PATTERNS.take();
    HAS_DATA.set(false);
    HAS_VIEWS.set(false);
    heap_part::set_in_dump(true);
}

/// Whether the dump is meant to have the cold rows. `--include-foreign-data=coldfront` asks for them too.
fn wants_cold_rows() -> bool {
    // pg_upgrade keeps the files of all relations.
    (dumps::has_cold_rows() || INCLUDES_FOREIGN_DATA.get()) && !config::is_binary_upgrade()
}

/// Raises an error if a dump of data has selected a table without the parts that carry its cold rows, as `--table` does.
fn refuse_missing_rows() {
    if !wants_cold_rows() || !registry::exists() {
        return;
    }
    let described = DESCRIBED.with_borrow(Clone::clone);
    let is_dumped = |relation: pg_sys::Oid| described.contains(&relation.to_u32());
    let has_batches = has_functions() && described.contains(&catalog::relation_oid("coldfront", "dumped_rows"));
    for relation in described.iter().copied().map(pg_sys::Oid::from) {
        // What is left of a table that was dropped alone has no name under which rows could be missed.
        let Some(table) = Table::find_as(relation, b"rv").filter(|it| it.view() != pg_sys::InvalidOid) else {
            continue;
        };
        let Some(cold) = table.foreign_table else { continue };
        let has_parts = is_dumped(cold) && table.real_table.is_none_or(is_dumped);
        if (has_parts && has_batches) || has_all_rows(relation) {
            continue;
        }
        let name = catalog::qualified_name(table.view());
        let hint = if !has_functions() {
            "Run ALTER EXTENSION coldfront UPDATE first."
        } else if table.awaits_conversion() {
            "Dump the whole database, or run CALL coldfront.convert_older_tables() first."
        } else if table.real_table.is_none() {
            "Dump the whole database."
        } else {
            "Dump the whole database, or drop the views and functions that use the table's foreign table."
        };
        let message = format!("coldfront: the dump would have {name} without its cold rows");
        Error::refused(sqlstate::FEATURE_NOT_SUPPORTED, message, hint).raise();
    }
}

/// Raises an error if a partial dump with `--data-only` reads the stored table of a rollup that has frozen buckets. It has
/// neither the label nor the registry, so the first refresh after its restore would delete them.
pub(super) fn refuse_unmarked_buckets(table: pg_sys::Oid) {
    let is_dumped = |relation: pg_sys::Oid| DESCRIBED.with_borrow(|all| all.contains(&relation.to_u32()));
    if heap_part::is_in_dump()
        && HAS_DATA.get()
        && !HAS_VIEWS.get()
        && let Some(entry) = rollup::registry::entry(|entry| entry.stored == table)
        && is_dumped(entry.view)
        && !rollup::registry::table().is_some_and(is_dumped)
        && rollup::frozen::end(entry.view).is_some()
    {
        let [view, table] = [entry.view, table].map(catalog::qualified_name);
        Error::refused(
            sqlstate::FEATURE_NOT_SUPPORTED,
            format!("coldfront: the dump would not say which buckets of rollup {view} are frozen"),
            format!(
                "Omit --data-only, or dump the whole database. To do without the figures of expired rows, pass \
                 --exclude-table-data={table}."
            ),
        )
        .raise();
    }
}

/// Whether the pattern in pg_dump's search for foreign servers matches ColdFront's.
fn matches_own_server(query: Tree<pg_sys::Query>) -> bool {
    let matches = |pattern: String| {
        let [name, pattern] = ["coldfront", &pattern].map(|text| text.into_datum().expect("a string is not NULL"));
        // SAFETY: the function takes two texts, and returns a boolean.
        unsafe { pg_sys::OidFunctionCall2Coll(pg_sys::F_TEXTREGEXEQ.into(), pg_sys::C_COLLATION_OID, name, pattern) }
    };
    let constants = query.where_clause().own_nodes::<pg_sys::Const>();
    constants.into_iter().filter_map(|pattern| pattern.output()).any(|pattern| matches(pattern).value() != 0)
}

/// pg_dump joins `pg_attribute` to an array of the relations that it dumps.
fn note_described_relations(query: Tree<pg_sys::Query>) {
    if query.rtable().iter().any(|entry| entry.relid() == pg_sys::AttributeRelationId) {
        let arrays = query.own_nodes::<pg_sys::Const>().into_iter().filter(|it| it.consttype() == pg_sys::OIDARRAYOID);
        let relations: Vec<_> = arrays.filter_map(|array| array.element_values()).flatten().flatten().collect();
        DESCRIBED.with_borrow_mut(|all| all.extend(relations.iter().map(|relation| relation.value() as u32)));
    }
}

/// pg_dump resolves each pattern for tables with a query for their OIDs.
fn note_pattern(text: &str) {
    if ["SELECT c.oid\nFROM ", "WITH RECURSIVE partition_tree "].iter().any(|start| text.starts_with(start)) {
        const QUERY: &str = "SELECT pg_catalog.current_schemas(true)::pg_catalog.text";
        let run = || Spi::connect(|client| client.select(QUERY, Some(1), &[])?.first().get_one::<String>());
        if let Ok(Some(schemas)) = xact::with_snapshot(run) {
            PATTERNS.with_borrow_mut(|all| all.push((text.to_owned(), schemas)));
        }
    }
}

/// Whether pg_dump is going to write rows. It then asks in which order to refresh the materialized views, before it reads
/// the labels. If that query went unnoticed, a restore would still have all rows, but might leave more of them hot.
pub fn has_data() -> bool {
    HAS_DATA.get()
}

/// A database that has not been updated lacks the functions.
fn has_functions() -> bool {
    catalog::installed_function(c"_catalog_in_dump", &[pg_sys::NAMEOID, pg_sys::OIDOID]).is_some()
}

/// Whether this transaction is a dump that has tables as heap tables. Otherwise it has their parts as they are.
pub(super) fn shows_heap_tables() -> bool {
    heap_part::is_in_dump() && wants_cold_rows() && has_functions()
}

/// Calls a function of the extension whose last argument is the dumping role. It reads only, so it works on a standby.
fn ask<T: FromDatum + IntoDatum>(call: &str, first: Option<DatumWithOid>) -> Option<T> {
    let arguments: Vec<_> = first.into_iter().chain([privilege::current_user().into()]).collect();
    let query = format!("SELECT coldfront.{call}");
    let run = || Spi::connect(|client| client.select(&query, Some(1), &arguments)?.first().get_one::<T>());
    xact::with_snapshot(|| privilege::as_bootstrap_superuser(run))
        .map_err(|error| Error::value(sqlstate::INTERNAL, format!("coldfront: could not prepare the dump: {error}")))
        .or_raise()
}

/// Like [`ask`], for a dump that [wants the cold rows](wants_cold_rows), whatever the setting says.
fn ask_for_dump<T: FromDatum + IntoDatum>(call: &str, first: Option<DatumWithOid>) -> Option<T> {
    config::with_settings([(c"coldfront.dump_cold_rows", c"on")], || ask(call, first))
}

fn replacement(catalog: &'static str) -> Option<String> {
    if let Some(known) = KNOWN.with_borrow(|known| known.get(catalog).cloned()) {
        return known;
    }
    let query = ask_for_dump("_catalog_in_dump($1::pg_catalog.name, $2)", Some(catalog.into()));
    KNOWN.with_borrow_mut(|known| known.insert(catalog, query.clone()));
    query
}

fn replacement_for_patterns(catalog: &'static str) -> Option<String> {
    (catalog == "pg_class").then(|| ask_for_dump("_relations_for_patterns($1)", None)).flatten()
}

/// Whether the dump has all rows of a relation as its own data.
pub(super) fn has_all_rows(relation: pg_sys::Oid) -> bool {
    Table::find_as(relation, b"rv").is_some()
        && shows_heap_tables()
        && ask_for_dump("_has_all_rows_in_dump($1::pg_catalog.regclass, $2)", Some(relation.into())) == Some(true)
}

/// Returns an array literal with the foreign tables whose rows the dump has in `coldfront.dumped_rows`.
pub(super) fn parts_with_rows() -> String {
    ask_for_dump("_parts_with_rows($1)", None).expect("the function returns a literal")
}

/// Examines a query in the transaction of pg_dump, and replaces it if it reads one of the catalogs.
///
/// # Safety
/// The arguments are those of the parse analysis hook.
#[pg_guard]
pub unsafe extern "C-unwind" fn analyzed(state: *mut pg_sys::ParseState, query: Tree<pg_sys::Query>) {
    // SAFETY: the source text is null or a C string. The new query is in the memory context of the one it overwrites.
    unsafe {
        // The queries of functions, and the replacement itself, have another text than the client's statement.
        if (*state).p_sourcetext != pg_sys::debug_query_string || query.command_type() != pg_sys::CmdType::CMD_SELECT {
            return;
        }
        dump_start::note_query();
        let text = catalog::text((*state).p_sourcetext);
        let servers = text.strip_prefix(SERVER_SEARCH);
        if servers.is_some() && matches_own_server(query) {
            INCLUDES_FOREIGN_DATA.set(true);
        }
        HAS_VIEWS.set(HAS_VIEWS.get() || text.starts_with("SELECT pg_catalog.pg_get_viewdef("));
        note_described_relations(query);
        note_pattern(&text);
        if text.starts_with("WITH RECURSIVE") && text.contains("pg_rewrite") {
            HAS_DATA.set(true);
            refuse_missing_rows();
            if registry::exists() && !config::is_binary_upgrade() {
                let described = DESCRIBED.with_borrow(|all| all.iter().map(|&it| it.into()).collect());
                list_partitions::refuse_dump(described, PATTERNS.take());
            }
        }
        // pg_dump resolves the patterns of its options with the user's search path, and those may name parts.
        let replacement = if config::has_dump_settings() { replacement } else { replacement_for_patterns };
        let replaced = match servers {
            Some(condition) => installation::is_present().then(|| format!("{SERVERS_WITHOUT_OURS}{condition}")),
            None => shows_heap_tables().then(|| replace_catalogs(query, &text, replacement)).flatten(),
        };
        if let Some(replaced) = replaced {
            let (text, parsed) = (node::c_string(&replaced), syntax::parse(query, &replaced).at(0));
            let new = pg_sys::parse_analyze_fixedparams(parsed.as_ptr(), text, null_mut(), 0, null_mut());
            let query = query.as_ptr();
            *query = pg_sys::Query { stmt_location: (*query).stmt_location, stmt_len: (*query).stmt_len, ..*new };
        }
    }
}

/// Returns a statement with queries in place of its catalogs, or `None` if it needs no change.
fn replace_catalogs(
    original: Tree<pg_sys::Query>,
    text: &str,
    replacement: fn(&'static str) -> Option<String>,
) -> Option<String> {
    let mut replaced = text.to_owned();
    // Later names come first, so that the offsets of the others stay valid.
    for Mention { offset, written, name, has_alias } in mentions(syntax::parse(original, text), text).into_iter().rev()
    {
        let Some(query) = replacement(name) else {
            continue;
        };
        let alias = if has_alias { "" } else { name };
        replaced.replace_range(offset..offset + written.len(), &format!("({query}) {alias}"));
    }
    (replaced != text).then_some(replaced)
}

/// A catalog in the FROM clause of a statement.
struct Mention {
    offset: usize,
    written: String,
    name: &'static str,
    has_alias: bool,
}

/// Returns the catalogs that a single SELECT reads, in the order of its text.
fn mentions(statements: List<pg_sys::RawStmt>, text: &str) -> Vec<Mention> {
    let Some([statement]) = statements.exactly() else { return Vec::new() };
    let Some(select) = statement.stmt().downcast::<pg_sys::SelectStmt>() else {
        return Vec::new();
    };
    let mention = |range: Tree<pg_sys::RangeVar>| {
        let name = CATALOGS.into_iter().find(|name| range.relname() == *name)?;
        let written = if range.schemaname().is_none() { name.to_owned() } else { format!("pg_catalog.{name}") };
        let offset = usize::try_from(range.location()).ok()?;
        let has_alias = range.alias().is_some();
        text.get(offset..)?.starts_with(&written).then_some(Mention { offset, written, name, has_alias })
    };
    let mut found: Vec<_> = syntax::range_vars(select.node()).into_iter().filter_map(mention).collect();
    found.sort_by_key(|mention| mention.offset);
    found
}

/// Warns pg_dump of the tables to which it will only refer. This runs while it connects, because it prints later messages
/// of the server only with `--verbose`.
pub fn warn_at_connection() {
    // While a client connects, the server runs one transaction, which applies the settings of the session.
    let is_connecting = !xact::has_started_up() && process::database() != pg_sys::InvalidOid;
    if !(is_connecting && config::is_named_pg_dump()) || config::is_binary_upgrade() || !registry::exists() {
        return;
    }
    // An error would refuse the connection.
    subxact::attempt(|| has_functions().then(|| ask::<String>("_warn_of_incomplete_dump($1)::pg_catalog.text", None)));
}
