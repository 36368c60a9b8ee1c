//! `CREATE TABLE … () WITH (definition_from = 'path')` takes the columns from files, and `load_from` also loads them.
//!
//! `make reference` copies this list to the manual:
//!
//! * `definition_from`: Gives the table the columns of the files at this path or URL.
//! * `load_from`: Gives the table the columns of those files, and also loads their rows.
//! * `format`, `header`, `delimiter`, `quote`, `escape`, `null`, `encoding`: Describe the files, as in `COPY`.
//! * `skip_lines`, `skip_blank_lines`, `skip_spaces`: Override what is recognized as not being data in a CSV file.

use std::ffi::{c_char, c_int, c_long};

use coldfront_core::{
    files::{Description, Format, Quoting, Step},
    quote, sqlstate,
};
use pgrx::{
    PgLogLevel, PgSqlErrorCode,
    pg_sys::{self, DefElem, panic::ErrorReport},
};

use super::options::{Options, SHEET_OPTION};
use crate::{
    ddl::plan::Plan,
    engine::file_job::FileJob,
    error::{Error, OrRaise, Result},
    pg::{catalog, node::c_string, tree::Tree},
};

const SOURCES: [&str; 2] = ["definition_from", "load_from"];
/// The options that describe the files.
const FILE_OPTIONS: [&str; 10] = [
    "format",
    "header",
    "delimiter",
    "quote",
    "escape",
    "null",
    "encoding",
    "skip_lines",
    "skip_blank_lines",
    "skip_spaces",
];

pub fn handle(plan: &mut Plan) {
    let Some(original) = plan.utility().downcast::<pg_sys::CreateStmt>() else {
        return;
    };
    if original.options().iter().any(|option| is_one_of(option, &SOURCES)) && super::is_enabled() {
        plan.load = define(plan.edit()).or_raise().map_or(std::ptr::null(), |copy| c_string(&copy));
    }
}

fn is_one_of(option: Tree<DefElem>, names: &[&str]) -> bool {
    option.defnamespace().is_none() && names.contains(&option.defname().as_str())
}

/// Adds the columns to the statement, and returns the COPY that loads the table.
fn define(create: Tree<pg_sys::CreateStmt>) -> Result<Option<String>> {
    let (sources, rest): (Vec<_>, Vec<_>) = create.options().iter().partition(|it| is_one_of(*it, &SOURCES));
    let (mut given, rest): (Vec<_>, Vec<_>) = rest.into_iter().partition(|it| is_one_of(*it, &FILE_OPTIONS));
    let build = create.builder();
    create.set_options(build.list(rest));
    let [source] = sources[..] else {
        return Err(Error::value(
            sqlstate::SYNTAX_ERROR,
            "coldfront: a table can have only one of definition_from and load_from",
        ));
    };
    let (schema, table) = (catalog::schema_name(create.relation().creation_schema()), create.relation().relname());
    if catalog::relation_oid(&schema, &table) != 0 {
        return Ok(None);
    }
    let parse =
        |given: &[_]| Options::new(build, Some(source.text()), true, given.to_vec()).map(|(options, _)| options);
    let mut options = parse(&given)?;
    if matches!(options.format, Format::Csv(_)) {
        given.push(build.option(SHEET_OPTION, "true"));
        options = parse(&given)?;
    }
    options.require_privilege()?;
    let job = FileJob::for_bytes(Step::Open(options.place()?))?;
    let description: Description = job.run(Step::Describe(options.format))?;
    job.run::<()>(Step::Close)?;
    let guesses_header = description.quoting.is_some() && !given.iter().any(|it| is_one_of(*it, &["header"]));
    refuse_doubts(create, &description, guesses_header)?;
    description.notices.into_iter().for_each(|(message, hint)| notice(&message, &hint));
    let names = add_columns(create, description.columns)?;

    let mut columns = String::new();
    if let Some(quoting) = description.quoting {
        columns = format!(" ({})", names.iter().map(|name| quote::ident(name)).collect::<Vec<_>>().join(", "));
        let text = |byte: u8| char::from(byte).to_string();
        given.retain(|it| !is_one_of(*it, &["quote", "escape"]));
        given.extend(match quoting {
            Quoting::None => vec![build.option("quote", "")],
            Quoting::With { quote, escape } => {
                vec![build.option("quote", &text(quote)), build.option("escape", &text(escape))]
            }
        });
    }
    let literal = |text: &str| pgrx::spi::quote_literal(text);
    let value = |it: Tree<DefElem>| if it.arg().is_none() { String::new() } else { literal(&it.text()) };
    let given: Vec<_> = given.into_iter().map(|it| format!("{} {}", it.defname(), value(it))).collect();
    let given = if given.is_empty() { String::new() } else { format!(" ({})", given.join(", ")) };
    // With a plain path, PostgreSQL's own COPY would read the file, and in another way than the engine has.
    let path = options.path.unwrap_or_default();
    let url = if path.starts_with('/') { format!("file://{path}") } else { path };
    let copy =
        format!("COPY {}.{}{columns} FROM {}{given}", quote::ident(&schema), quote::ident(&table), literal(&url));
    Ok(is_one_of(source, &["load_from"]).then_some(copy))
}

/// Refuses a file that has two readings, unless the declared columns decide between them.
fn refuse_doubts(create: Tree<pg_sys::CreateStmt>, description: &Description, guesses_header: bool) -> Result<()> {
    let declared = create.table_elts().iter().filter_map(|it| it.downcast::<pg_sys::ColumnDef>()?.colname());
    let declared: Vec<_> = declared.map(|name| name.to_lowercase()).collect();
    let is_declared = |name: &str| declared.contains(&name.to_lowercase());
    let columns = &description.columns;
    if let Some(name) = description.may_be_grouped.iter().map(|at| &columns[*at].0).find(|name| !is_declared(name)) {
        return Err(Error::refused(
            "22P04",
            format!("coldfront: the points in column \"{name}\" may be decimal points, or may separate thousands"),
            "Declare the column as numeric if they are decimal points. Otherwise declare it as text, and convert it after \
             the load.",
        ));
    }
    if guesses_header && columns.iter().all(|(name, ty)| ty == "text" && !is_declared(name) && !is_usual_name(name)) {
        return Err(Error::refused(
            "22P04",
            "coldfront: the file may have no header, because all its rows consist of words",
            "Set header = false if the first row is data, or header = true if it has the names of the columns.",
        ));
    }
    Ok(())
}

/// Whether a cell is common as the name of a column, and rare as a value.
fn is_usual_name(cell: &str) -> bool {
    const NAMES: &str = "address author category city code comment country description email id key label message name \
                         note notes phone status text title type url value word zip";
    let cell = cell.trim().to_lowercase();
    let last_word = cell.rsplit('_').next().unwrap_or_default();
    cell.ends_with(" name") || NAMES.split(' ').any(|name| name == last_word)
}

fn notice(message: &str, hint: &str) {
    let report = ErrorReport::new(PgSqlErrorCode::ERRCODE_SUCCESSFUL_COMPLETION, format!("coldfront: {message}"), "");
    report.set_hint(hint).report(PgLogLevel::NOTICE);
}

/// Puts the file's columns first, and returns their names. A column that the statement declares keeps its definition.
fn add_columns(create: Tree<pg_sys::CreateStmt>, columns: Vec<(String, String)>) -> Result<Vec<String>> {
    let mut declared = create.table_elts().to_vec();
    let (mut elements, mut names) = (Vec::new(), Vec::new());
    let name_of = |it: &Tree| it.downcast::<pg_sys::ColumnDef>().map(|column| column.colname().unwrap_or_default());
    let folded: Vec<_> = columns.iter().map(|(name, _)| name.to_lowercase()).collect();
    for ((original, type_name), lower) in columns.iter().zip(&folded) {
        // A name in lower case needs no quotes in queries.
        let is_unique = folded.iter().filter(|other| *other == lower).count() == 1;
        let name = if is_unique { original.to_ascii_lowercase() } else { original.clone() };
        if name.is_empty() || name.len() >= pg_sys::NAMEDATALEN as usize || name.contains('\0') {
            let message = format!("coldfront: the file's column name {original:?} is not a valid identifier");
            return Err(Error::refused("42602", message, "A name must have between 1 and 63 bytes."));
        }
        let element = match declared
            .iter()
            .position(|it| name_of(it).is_some_and(|own| own == *original || is_unique && own.to_lowercase() == *lower))
        {
            Some(at) => declared.remove(at),
            None => {
                let (mut type_oid, mut typmod) = (pg_sys::InvalidOid, -1);
                // SAFETY: the out-pointers are valid, and the new node is in the statement's memory context.
                unsafe {
                    pg_sys::parseTypeString(
                        c_string(type_name),
                        &raw mut type_oid,
                        &raw mut typmod,
                        std::ptr::null_mut(),
                    );
                    Tree::new(pg_sys::makeColumnDef(c_string(&name), type_oid, typmod, pg_sys::InvalidOid)).node()
                }
            }
        };
        names.extend(name_of(&element));
        elements.push(element);
    }
    for name in declared.iter().filter_map(name_of) {
        let message = format!("the file has no column \"{name}\", so that column gets its default value");
        notice(&message, "To declare a column of the file, spell its name as the file does.");
    }
    let elements = create.builder().list(elements.into_iter().chain(declared));
    // SAFETY: the list has the statement's own elements and new column definitions.
    unsafe { (*create.as_ptr()).tableElts = elements.as_ptr() };
    Ok(names)
}

/// Runs the COPY for a table that has been created.
///
/// # Safety
/// No frame between here and PostgreSQL holds a value with a destructor.
pub unsafe fn load(copy: *const c_char) {
    // Declared without pgrx's guard, so that errors pass through unchanged.
    unsafe extern "C-unwind" {
        fn SPI_connect() -> c_int;
        fn SPI_execute(statement: *const c_char, is_read_only: bool, max_rows: c_long) -> c_int;
        fn SPI_finish() -> c_int;
    }
    // SAFETY: the statement is a COPY with a file, whose failures are all raised as errors.
    unsafe {
        SPI_connect();
        SPI_execute(copy, false, 0);
        SPI_finish();
    }
}
