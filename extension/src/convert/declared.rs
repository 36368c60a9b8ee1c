//! Resolves the type names and partition terms that define a table.

use std::ffi::CString;

use coldfront_core::{partition, sqlstate, types::ColumnType, write::Column};
use pgrx::{PgSqlErrorCode, PgTryBuilder, pg_sys};

use super::{column_types::column_type, nested::Storage};
use crate::{
    error::{Error, OrRaise, Result},
    pg::catalog,
};

/// A declared type, resolved.
pub struct Resolved {
    /// The type name as PostgreSQL formats it.
    pub declared: String,
    ty: ColumnType,
    pub storage: Storage,
    /// Dimensions of a `vector(n)`.
    pub dimensions: Option<u32>,
}

/// Parses a type name into its OID and typmod.
pub fn parse(text: &str) -> Result<(pg_sys::Oid, i32)> {
    let c_text = CString::new(text)
        .map_err(|_| Error::value(sqlstate::INVALID_PARAMETER, "coldfront: type name contains a NUL character"))?;
    PgTryBuilder::new(|| {
        let (mut type_oid, mut typmod) = (pg_sys::InvalidOid, -1);
        // SAFETY: the C string and the output pointers are valid. An unknown type raises an error.
        unsafe { pg_sys::parseTypeString(c_text.as_ptr(), &raw mut type_oid, &raw mut typmod, std::ptr::null_mut()) };
        Ok((type_oid, typmod))
    })
    // The parser's own error would quote a statement that the user did not write.
    .catch_when(PgSqlErrorCode::ERRCODE_SYNTAX_ERROR, |_| {
        Err(Error::refused(
            "42601",
            format!("coldfront: \"{text}\" is not the name of a type"),
            "Specify other column properties with the keys not_null, default and generated.",
        ))
    })
    .catch_when(PgSqlErrorCode::ERRCODE_UNDEFINED_OBJECT, |_| {
        Err(Error::value(sqlstate::UNDEFINED_OBJECT, format!("coldfront: type \"{text}\" does not exist")))
    })
    .execute()
}

/// Resolves a type's text: `vector(n)` and `halfvec(n)` by name, everything else by PostgreSQL's own parser.
pub fn resolve(text: &str) -> Result<Resolved> {
    if let Some(dimensions) = vector_dimensions(text) {
        return Ok(Resolved {
            declared: "real[]".into(),
            ty: ColumnType::Float4Array,
            storage: Storage::floats(),
            dimensions: dimensions?,
        });
    }
    let (type_oid, typmod) = parse(text)?;
    // SAFETY: `parse` returns the OID of an existing type, whose formatted name is a palloc'd C string.
    let declared = unsafe {
        catalog::text(pg_sys::format_type_extended(type_oid, typmod, pg_sys::FORMAT_TYPE_TYPEMOD_GIVEN as u16))
    };
    let types = column_type(type_oid, typmod).and_then(|ty| match ty {
        ColumnType::Float4Array | ColumnType::Vector { .. } => Ok((ty, Storage::floats())),
        // Other engines can read an array of several dimensions better as text than as a list with a trailer.
        _ if text.contains("][") => Ok((ty, Storage::Scalar(ty))),
        _ => Ok((ty, Storage::of(type_oid, typmod)?)),
    });
    let (ty, storage) = types.map_err(|why| {
        Error::refused(
            sqlstate::FEATURE_NOT_SUPPORTED,
            format!("coldfront: type {declared} is not supported: {why}"),
            why.hint(),
        )
    })?;
    Ok(Resolved { declared, ty, storage, dimensions: None })
}

/// `Some` for the two vector types of pgvector, which need not be installed.
fn vector_dimensions(text: &str) -> Option<Result<Option<u32>>> {
    let text = text.trim().to_ascii_lowercase();
    let rest = text.strip_prefix("vector").or_else(|| text.strip_prefix("halfvec"))?.trim();
    if rest.is_empty() {
        return Some(Ok(None));
    }
    let inner = rest.strip_prefix('(')?.strip_suffix(')')?;
    Some(match inner.trim().parse::<u32>() {
        Ok(n) if (1..=16_000).contains(&n) => Ok(Some(n)),
        _ => Err(Error::value(
            sqlstate::INVALID_PARAMETER,
            format!("coldfront: \"{inner}\" is not a valid number of dimensions"),
        )),
    })
}

/// Returns the columns of a new table. Iceberg can neither partition nor sort by a nested column, so an array or a
/// composite type that one of the `keys` names is stored as text.
pub fn columns(names: &[String], types: &[String], keys: &[String]) -> Vec<Column> {
    // A sort key is a column that may be followed by keywords.
    let prefixes = keys.iter().flat_map(|key| key.match_indices(' ').map(|(at, _)| &key[..at]).chain([key.as_str()]));
    let keys: Vec<String> = prefixes.filter_map(|key| Some(partition::parse(key)?.column)).collect();
    let column = |(name, text): (&String, &String)| {
        let Resolved { ty, storage, .. } = resolve(text).map_err(|error| name_column(error, name)).or_raise();
        let is_text = keys.contains(name) && matches!(ty, ColumnType::AsText { .. });
        Column { name: name.clone(), r#type: if is_text { "string".into() } else { storage.iceberg() } }
    };
    names.iter().zip(types).map(column).collect()
}

pub fn name_column(error: Error, column: &str) -> Error {
    match error {
        Error::Refused { sqlstate, message, detail, hint } => {
            let rest = message.strip_prefix("coldfront: ").unwrap_or(&message).to_owned();
            Error::Refused { sqlstate, message: format!("coldfront: column \"{column}\": {rest}"), detail, hint }
        }
        other => other,
    }
}

pub fn typed(names: Vec<String>, types: &[String]) -> Vec<(String, ColumnType)> {
    let columns = names.into_iter().zip(types).map(|(name, text)| Ok((name, resolve(text)?.ty)));
    columns.collect::<Result<_>>().or_raise()
}

pub fn partition_terms(terms: &[String], names: Vec<String>, types: &[String]) -> Vec<String> {
    let columns = typed(names, types);
    for term in partition::left_out(terms, &columns) {
        pgrx::warning!(
            "coldfront: the table is not partitioned by {term}, because other programs compute uuid buckets differently; \
             the option uuid_buckets overrides this"
        );
    }
    partition::checked(terms, &columns)
        .map_err(|e| Error::refused(e.sqlstate, format!("coldfront: {e}"), e.hint))
        .or_raise()
}
