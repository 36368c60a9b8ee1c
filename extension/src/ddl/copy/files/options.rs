//! The location and the options of a COPY, and the privileges that they need.

use std::path::Path;

use coldfront_core::{
    files::{Compression, Dialect, Format, Place, Quoting, SCHEMES, Sheet, Skipped},
    landmark, sqlstate,
};
use pgrx::pg_sys::{self, DefElem};

use crate::{
    catalog::lake,
    error::{Error, Result},
    pg::{
        catalog, client_copy, privilege,
        tree::{Builder, Tree},
    },
};

const FORMATS_HINT: &str = "Use the option FORMAT with parquet, csv or jsonl.";
/// PostgreSQL's options that do not depend on the format.
const GENERAL_OPTIONS: [&str; 4] = ["freeze", "on_error", "reject_limit", "log_verbosity"];
/// The options for the parts of a CSV file that the engine leaves out.
const SKIP_OPTIONS: [&str; 3] = ["skip_lines", "skip_blank_lines", "skip_spaces"];
/// With this option, CSV is read as a [`Sheet`]. It is for the COPY that `load_from` runs.
pub const SHEET_OPTION: &str = "for_load_from";
/// The options that the engine applies to a [`Sheet`], beside [`SKIP_OPTIONS`].
const SHEET_OPTIONS: [&str; 7] = [SHEET_OPTION, "header", "delimiter", "quote", "escape", "null", "encoding"];

pub struct Options {
    /// `None` stands for the client.
    pub path: Option<String>,
    pub format: Format,
    pub compression: Compression,
    is_from: bool,
    /// The statement has options that only PostgreSQL's own COPY implements.
    pub has_others: bool,
}

fn is_url(path: &str) -> bool {
    path.split_once("://")
        .is_some_and(|(scheme, _)| !scheme.is_empty() && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric()))
}

/// Whether a COPY is one that PostgreSQL cannot run. This looks at nothing but the statement.
pub fn names_file(statement: Tree<pg_sys::CopyStmt>) -> bool {
    let path = if statement.is_program() { String::new() } else { statement.filename().unwrap_or_default() };
    let mut options = statement.options().iter();
    match options.find(|option| option.defname() == "format") {
        _ if is_url(&path) => true,
        Some(format) => matches!(format_named(&format.text()), Some(Format::Parquet | Format::Json)),
        None => path.to_ascii_lowercase().ends_with(".parquet"),
    }
}

fn format_named(name: &str) -> Option<Format> {
    match name.to_ascii_lowercase().as_str() {
        "parquet" => Some(Format::Parquet),
        // PostgreSQL's grammar accepts `FORMAT json` only with quotes.
        "json" | "jsonl" | "ndjson" => Some(Format::Json),
        "csv" | "tsv" => {
            let skipped = Skipped::default();
            Some(Format::Csv(Dialect { delimiter: None, quote: b'"', escape: b'"', has_header: false, skipped }))
        }
        _ => None,
    }
}

fn compression_named(name: &str) -> Option<Compression> {
    match name.to_ascii_lowercase().as_str() {
        "none" | "uncompressed" => Some(Compression::None),
        "snappy" => Some(Compression::Snappy),
        "gzip" | "gz" => Some(Compression::Gzip),
        "zstd" | "zst" => Some(Compression::Zstd),
        _ => None,
    }
}

fn invalid(message: String, hint: &str) -> Error {
    Error::refused(sqlstate::INVALID_PARAMETER, format!("coldfront: {message}"), hint)
}

fn is_enabled(option: Tree<DefElem>) -> bool {
    match option.arg().map(|_| option.text()).as_deref() {
        Some("1") | None => true,
        Some("0") => false,
        Some(_) => option.is_true(),
    }
}

fn line_count(text: &str) -> Result<u32> {
    let message = || format!("\"{text}\" is not a valid value for the option skip_lines");
    text.parse().map_err(|_| invalid(message(), "Specify the number of lines above the header."))
}

/// `value` returns the text of an option.
fn sheet(value: impl Fn(&str) -> Result<Option<String>>, has_header: Option<bool>, skipped: Skipped) -> Result<Sheet> {
    let byte = |name: &str| match value(name)?.as_deref().map(str::as_bytes) {
        None => Ok(None),
        Some(&[byte]) if !matches!(byte, b'\n' | b'\r') => Ok(Some(byte)),
        Some(_) => {
            Err(invalid(format!("the option {name} must be a single one-byte character"), "Write a tab as E'\\t'."))
        }
    };
    let (delimiter, escape) = (byte("delimiter")?, byte("escape")?);
    let quoting = match value("quote")?.as_deref() {
        Some("") => Some(Quoting::None),
        None if escape.is_none() => None,
        _ => byte("quote")?.or(Some(b'"')).map(|quote| Quoting::With { quote, escape: escape.unwrap_or(quote) }),
    };
    if matches!(quoting, Some(Quoting::With { quote, .. }) if Some(quote) == delimiter) {
        return Err(invalid("the delimiter and the quote must be different".into(), "Change one of these options."));
    }
    Ok(Sheet { delimiter, quoting, has_header, null: value("null")?, encoding: value("encoding")?, skipped })
}

impl Options {
    /// Removes the file name from a copied statement, and replaces its options with those for PostgreSQL's COPY.
    pub fn take(statement: Tree<pg_sys::CopyStmt>) -> Result<Self> {
        let (path, build) = (statement.filename(), statement.builder());
        if statement.is_program() || (path.is_none() && !client_copy::has_client()) {
            let message = "coldfront: this format can be used only with a file, a URL or a connected client";
            return Err(Error::value(sqlstate::FEATURE_NOT_SUPPORTED, message));
        }
        let (options, others) = Self::new(build, path, statement.is_from(), statement.options().to_vec())?;
        let (statement, others) = (statement.as_ptr(), build.list(others).as_ptr());
        // SAFETY: the file name is optional, and the options are in the statement's memory context.
        unsafe { ((*statement).filename, (*statement).options) = (std::ptr::null_mut(), others) };
        Ok(options)
    }

    /// Also returns the options for PostgreSQL's COPY, which validates them.
    pub fn new<'a>(
        build: Builder<'a>,
        path: Option<String>,
        is_from: bool,
        given: Vec<Tree<'a, DefElem>>,
    ) -> Result<(Self, Vec<Tree<'a, DefElem>>)> {
        let name = |option: &Tree<DefElem>| option.defname();
        let find = |wanted: &str| match given.iter().filter(|option| name(option) == wanted).collect::<Vec<_>>()[..] {
            [] => Ok(None),
            [option] => Ok(Some(*option)),
            _ => Err(Error::value(sqlstate::SYNTAX_ERROR, "conflicting or redundant options")),
        };
        let value = |wanted: &str| find(wanted).map(|found| found.map(|option| option.text()));

        // SAFETY: the function reads a variable of this process.
        if unsafe { pg_sys::GetDatabaseEncoding() } != pg_sys::pg_enc::PG_UTF8 as i32 {
            let message = "coldfront: Parquet, JSON Lines and URLs require database encoding UTF8";
            return Err(Error::value(sqlstate::FEATURE_NOT_SUPPORTED, message));
        }
        let path = path.map(|path| checked_path(path, is_from)).transpose()?;
        let file_name = path.as_deref().and_then(|path| path.rsplit('/').next()).unwrap_or_default();
        let mut suffixes = file_name.split('.').skip(1).collect::<Vec<_>>();
        let by_suffix = suffixes.pop_if(|last| compression_named(last).is_some()).and_then(compression_named);
        let format_name = value("format")?;
        let is_tsv =
            format_name.as_deref().or(suffixes.last().copied()).is_some_and(|it| it.eq_ignore_ascii_case("tsv"));
        let mut format = match format_name {
            Some(given) => format_named(&given)
                .ok_or_else(|| invalid(format!("format \"{given}\" cannot be used with this file"), FORMATS_HINT)),
            None => suffixes
                .pop()
                .and_then(format_named)
                .ok_or_else(|| invalid(format!("the name \"{file_name}\" does not tell the format"), FORMATS_HINT)),
        }?;
        let compression = match value("compression")? {
            Some(given) => compression_named(&given)
                .filter(|named| *named != Compression::Snappy || format == Format::Parquet)
                .ok_or_else(|| {
                    invalid(
                        format!("compression \"{given}\" is not supported"),
                        "Use none, gzip or zstd, or snappy for Parquet.",
                    )
                })?,
            None if format == Format::Parquet => Compression::Snappy,
            None => by_suffix.unwrap_or(Compression::None),
        };

        let mut others: Vec<_> = given
            .iter()
            .copied()
            .filter(|option| !["format", "compression"].contains(&name(option).as_str()))
            .collect();
        let has_others = !others.is_empty();
        if let Format::Csv(dialect) = &mut format {
            let is_match =
                |header: Tree<DefElem>| header.arg().is_some() && header.text().eq_ignore_ascii_case("match");
            let has_header = find("header")?.map(|header| is_match(header) || is_enabled(header));
            if is_from {
                let flag = |wanted| find(wanted).map(|found| found.map(is_enabled));
                let lines = value("skip_lines")?.map(|text| line_count(&text)).transpose()?;
                dialect.skipped =
                    Skipped { lines, blank_lines: flag("skip_blank_lines")?, spaces: flag("skip_spaces")? };
                others.retain(|option| !SKIP_OPTIONS.contains(&name(option).as_str()));
            }
            if is_from && find(SHEET_OPTION)?.is_some() {
                let mut sheet = sheet(value, has_header, dialect.skipped)?;
                sheet.delimiter = sheet.delimiter.or((is_tsv && find("format")?.is_some()).then_some(b'\t'));
                format = Format::Sheet(sheet);
                others.retain(|option| !SHEET_OPTIONS.contains(&name(option).as_str()));
            } else {
                let byte = |wanted| value(wanted).map(|text| text.and_then(|text| text.bytes().next()));
                (dialect.delimiter, dialect.quote) = (byte("delimiter")?, byte("quote")?.unwrap_or(dialect.quote));
                (dialect.escape, dialect.has_header) =
                    (byte("escape")?.unwrap_or(dialect.quote), has_header == Some(true));
                if is_tsv && dialect.delimiter.is_none() {
                    dialect.delimiter = Some(b'\t');
                    others.push(build.option("delimiter", "\t"));
                }
                others.push(build.option("format", "csv"));
                // A shared file has nothing to do with the encoding of one client.
                others.extend(find("encoding")?.is_none().then(|| build.option("encoding", "UTF8")));
            }
        }
        if !matches!(format, Format::Csv(_)) {
            if let Some(other) = others.iter().map(name).find(|it| !is_from || !GENERAL_OPTIONS.contains(&it.as_str()))
            {
                let message = format!("coldfront: option \"{other}\" cannot be used with this format");
                return Err(Error::value(sqlstate::SYNTAX_ERROR, message));
            }
            others.extend([build.option("encoding", "UTF8"), build.option("default", "\\D")]);
        }
        Ok((Self { path, format, compression, is_from, has_others }, others))
    }

    /// A URL needs a role of this extension, and a file of the server needs PostgreSQL's role for that.
    pub fn require_privilege(&self) -> Result<()> {
        let Some(path) = &self.path else { return Ok(()) };
        let role = match (is_url(path), self.is_from) {
            (true, true) => c"coldfront_read_files",
            (true, false) => c"coldfront_write_files",
            (false, true) => c"pg_read_server_files",
            (false, false) => c"pg_write_server_files",
        };
        if privilege::has_role(role) {
            return Ok(());
        }
        let (verb, role) = (if self.is_from { "read" } else { "write" }, role.to_string_lossy());
        Err(Error::Refused {
            sqlstate: sqlstate::INSUFFICIENT_PRIVILEGE,
            message: format!("permission denied to {verb} file \"{path}\""),
            detail: Some(format!("Only roles with privileges of the \"{role}\" role may do this.")),
            hint: Some("Anyone can use STDIN, STDOUT or psql's \\copy with the option FORMAT.".into()),
        })
    }

    /// Whether the client must not treat the file as lines of text.
    pub fn is_binary(&self) -> bool {
        self.format == Format::Parquet || self.compression != Compression::None
    }

    pub fn place(&self) -> Result<Place> {
        let landmarks = match self.path.as_deref().filter(|path| path.starts_with('/')) {
            Some(pattern) if self.is_from => landmark::of_sources(pattern),
            Some(file) => Path::new(file).parent().and_then(landmark::of_directory).into_iter().collect(),
            None => Vec::new(),
        };
        Ok(Place {
            path: self.path.clone(),
            landmarks,
            lake: lake::for_files()?,
            may_read_tables: privilege::is_superuser(),
        })
    }
}

/// Whether the part of a URL after its scheme has `user:password@`, or a last segment with `?name=value`.
fn may_have_credentials(rest: &str) -> bool {
    let has_password = rest.split_once(':').is_some_and(|(user, after)| !user.contains('/') && after.contains('@'));
    let parameter = |after: &str| after.split('/').next().is_some_and(|segment| segment.contains('='));
    has_password
        || rest.split_once('?').is_some_and(|(before, after)| {
            before.rsplit('/').next().is_some_and(|name| name.contains('.') || !after.contains('/')) && parameter(after)
        })
}

/// Returns the URL of an object store or an absolute path.
fn checked_path(path: String, is_from: bool) -> Result<String> {
    let path = match path
        .split_once("://")
        .filter(|_| is_url(&path))
        .map(|(scheme, rest)| (scheme.to_ascii_lowercase(), rest))
    {
        Some((scheme, rest)) if SCHEMES.contains(&scheme.as_str()) && may_have_credentials(rest) => {
            let hint = "Leave them out, and set the credentials with coldfront.set_storage_secret().";
            return Err(invalid("a URL cannot have a password or parameters".into(), hint));
        }
        Some((scheme, rest)) if SCHEMES.contains(&scheme.as_str()) => format!("{scheme}://{rest}"),
        Some((scheme, rest)) if scheme == "file" && rest.starts_with('/') => rest.to_owned(),
        // The URL is not repeated, because it may have a password or a signature.
        Some((scheme, _)) => {
            let message = format!("coldfront: COPY does not support URLs that begin with {scheme}://");
            return Err(Error::refused(
                sqlstate::FEATURE_NOT_SUPPORTED,
                message,
                "Use a URL that begins with s3://, gs:// or az://.",
            ));
        }
        None if path.starts_with('/') => path,
        // SAFETY: the variable is a C string that is constant after process start.
        None if is_from => format!("{}/{path}", unsafe { catalog::text(pg_sys::DataDir) }),
        None => return Err(Error::value("42602", "relative path not allowed for COPY to file")),
    };
    let path = if is_url(&path) { path } else { path.replace("/./", "/") };
    // The engine must not take a local path for a URL, which needs another privilege.
    let is_ambiguous = !is_url(&path) && path.contains("://");
    let is_bucket = is_url(&path) && path.matches('/').count() < 3;
    if path.ends_with('/') || is_bucket || is_ambiguous || (!is_from && path.contains('*')) {
        let hint = if is_from {
            "To read all files of a directory, add /* or /** to its name."
        } else {
            "COPY TO writes one file."
        };
        return Err(invalid(format!("\"{path}\" is not the name of a file"), hint));
    }
    Ok(path)
}
