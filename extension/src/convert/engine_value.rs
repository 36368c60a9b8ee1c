//! The types `duckdb.row` and `duckdb.value`, for the rows of `iceberg_scan()` and `duckdb.query()` and their columns.
//!
//! A datum is a `jsonb` value, followed by a note on its origin, the note's kind and the note's length. PostgreSQL's
//! `jsonb` functions ignore those bytes. JSON alone could not tell a timestamp from a text, or a column from a literal.

use std::cmp::Ordering;

use pgrx::{
    IntoDatum, direct_function_call,
    pg_sys::{self, Datum, Oid},
    varlena,
};

use crate::pg::{functions, io, syscache, types};

/// The note has the type and the name of each column.
const ROW: u8 = b'r';
/// The note is the column's type, or empty.
const COLUMN: u8 = b'c';
/// The note is the text of a literal that is valid JSON, or of any other literal.
const JSON_LITERAL: u8 = b'j';
const OTHER_LITERAL: u8 = b'l';

/// Whether a type is one of the two, which have the same representation.
pub fn is_type(type_oid: Oid) -> bool {
    let is_user_defined = |object: Oid| object.to_u32() >= pg_sys::FirstNormalObjectId;
    // Only a superuser can give a type a handler.
    is_user_defined(type_oid)
        && syscache::read(type_oid, |ty: &pg_sys::FormData_pg_type| ty.typsubscript)
            .is_some_and(|handler| is_user_defined(handler) && functions::name(handler) == "_coldfront_subscripts")
}

/// Returns the type as which a column of the engine is compared and cast, unless its JSON has to decide.
pub fn column_type(engine_type: &str) -> Option<Oid> {
    Some(match engine_type {
        "VARCHAR" => pg_sys::TEXTOID,
        "BOOLEAN" => pg_sys::BOOLOID,
        "DATE" => pg_sys::DATEOID,
        "TIME" => pg_sys::TIMEOID,
        "TIMESTAMP" | "TIMESTAMP_S" | "TIMESTAMP_MS" | "TIMESTAMP_NS" => pg_sys::TIMESTAMPOID,
        "TIMESTAMP WITH TIME ZONE" => pg_sys::TIMESTAMPTZOID,
        "INTERVAL" => pg_sys::INTERVALOID,
        "UUID" => pg_sys::UUIDOID,
        "BLOB" => pg_sys::BYTEAOID,
        "FLOAT" | "DOUBLE" => pg_sys::NUMERICOID,
        other => return scale(other).map(|_| pg_sys::NUMERICOID),
    })
}

/// Returns the number of fractional digits of an integer or decimal type of the engine.
pub fn scale(engine_type: &str) -> Option<i32> {
    match engine_type {
        "TINYINT" | "SMALLINT" | "INTEGER" | "BIGINT" | "HUGEINT" => Some(0),
        other => other.strip_prefix("DECIMAL(")?.strip_suffix(')')?.split_once(',')?.1.parse().ok(),
    }
}

pub fn parse(text: &str, type_oid: Oid) -> Datum {
    io::input_stored(std::iter::once(Some(text)), type_oid)[0]
}

/// The note that all rows of a result share.
pub struct RowTypes(Vec<u8>);

impl RowTypes {
    pub fn new<'a>(columns: impl Iterator<Item = (&'a str, Oid)>) -> Self {
        Self(columns.flat_map(|(name, ty)| format!("{name}\0{}\0", ty.to_u32()).into_bytes()).collect())
    }

    pub fn row(&self, json: &str) -> Datum {
        // SAFETY: the datum is a new jsonb.
        unsafe { with_note(io::jsonb_from_text(json, -1), ROW, &self.0) }
    }
}

/// # Safety
/// `json` is a jsonb.
unsafe fn with_note(json: Datum, kind: u8, note: &[u8]) -> Datum {
    let length = (note.len() as u32).to_le_bytes();
    // SAFETY: a jsonb is a varlena.
    let bytes = unsafe { io::with_varlena(json, |json| [json, note, &[kind], &length].concat()) };
    bytes.into_datum().expect("bytes are not NULL")
}

/// A detoasted value, which is valid as long as the current memory context and the original datum.
#[derive(Clone, Copy)]
pub struct Value<'a> {
    pub datum: Datum,
    json: &'a [u8],
    kind: u8,
    note: &'a [u8],
}

impl Value<'_> {
    /// # Safety
    /// `datum` is a `duckdb.value`.
    pub unsafe fn new(datum: Datum) -> Self {
        // SAFETY: the datum is a varlena.
        let (plain, bytes) = unsafe {
            let plain = pg_sys::pg_detoast_datum(datum.cast_mut_ptr());
            (plain, varlena::varlena_to_byte_slice(plain))
        };
        let (rest, [kind, length @ ..]) = bytes.split_last_chunk::<5>().expect("every value has a note");
        let (json, note) = rest.split_at(rest.len() - u32::from_le_bytes(*length) as usize);
        Self { datum: plain.into(), json, kind: *kind, note }
    }

    /// # Safety
    /// `json` is a jsonb.
    pub unsafe fn of_jsonb(json: Datum) -> Self {
        // SAFETY: `json` is a jsonb.
        unsafe { Self::new(with_note(json, COLUMN, &[])) }
    }

    /// Accepts any text, because only the column with which it is compared decides what it means.
    pub fn of_literal(text: &str) -> Self {
        let [given, jsonb] = [text, "jsonb"].map(|text| text.into_datum().expect("a string is not NULL"));
        // SAFETY: the function takes two texts, and the note is added to a new jsonb.
        unsafe {
            let is_json = pg_sys::OidFunctionCall2Coll(pg_sys::F_PG_INPUT_IS_VALID.into(), Oid::INVALID, given, jsonb);
            let (json, kind) = match is_json.value() {
                0 => (serde_json::Value::from(text).to_string(), OTHER_LITERAL),
                _ => (text.to_owned(), JSON_LITERAL),
            };
            Self::new(with_note(io::jsonb_from_text(&json, -1), kind, text.as_bytes()))
        }
    }

    /// Returns a member of this value, with the type of the column `name` if this is a row.
    ///
    /// # Safety
    /// `json` is a jsonb.
    pub unsafe fn member(self, name: Option<&[u8]>, json: Datum) -> Datum {
        let mut parts = self.note.split(|byte| *byte == 0);
        let mut columns = std::iter::from_fn(|| parts.next().zip(parts.next()));
        let found = columns.find(|(column, _)| self.kind == ROW && Some(*column) == name);
        // SAFETY: `json` is a jsonb.
        unsafe { with_note(json, COLUMN, found.map_or(&[], |(_, ty)| ty)) }
    }

    pub fn literal(self) -> Option<String> {
        matches!(self.kind, JSON_LITERAL | OTHER_LITERAL).then(|| String::from_utf8_lossy(self.note).into_owned())
    }

    /// Raises the error of `jsonb` for a literal that is not JSON.
    pub fn to_jsonb(self) -> Datum {
        match self.literal().filter(|_| self.kind == OTHER_LITERAL) {
            Some(text) => io::jsonb_from_text(&text, -1),
            None => self.json.into_datum().expect("bytes are not NULL"),
        }
    }

    pub fn json_text(self) -> String {
        // SAFETY: the datum begins with a jsonb.
        unsafe { io::jsonb_to_text(self.datum) }
    }

    pub fn json_type(self) -> String {
        // SAFETY: the datum begins with a jsonb.
        unsafe { direct_function_call(pg_sys::jsonb_typeof, &[Some(self.datum)]) }.unwrap_or_default()
    }

    /// Returns what the operator `->>` would.
    pub fn text(self) -> Option<String> {
        // SAFETY: the function takes a jsonb and a path.
        unsafe {
            let path = pg_sys::construct_empty_array(pg_sys::TEXTOID);
            direct_function_call(pg_sys::jsonb_extract_path_text, &[Some(self.datum), Some(path.into())])
        }
    }

    fn type_oid(self) -> Oid {
        let noted = str::from_utf8(self.note).ok().filter(|_| self.kind == COLUMN);
        noted.and_then(|ty| ty.parse::<u32>().ok()).map(Oid::from).unwrap_or_else(|| match &*self.json_type() {
            "string" => pg_sys::TEXTOID,
            "number" => pg_sys::NUMERICOID,
            "boolean" => pg_sys::BOOLOID,
            _ => pg_sys::JSONBOID,
        })
    }

    /// Returns `None` if a column that is compared as its own type is NULL.
    pub fn compare(self, other: Self) -> Option<Ordering> {
        if self.literal().is_some() && other.literal().is_none() {
            return other.compare(self).map(Ordering::reverse);
        }
        let ty = self.type_oid();
        let (ty, left, right) = match other.literal() {
            Some(literal) => (ty, parse(&self.text()?, ty), parse(&literal, ty)),
            None => (pg_sys::JSONBOID, self.datum, other.datum),
        };
        // SAFETY: both datums have the type, and every type of a column has a comparison function.
        let order = unsafe {
            let entry = pg_sys::lookup_type_cache(ty, pg_sys::TYPECACHE_CMP_PROC_FINFO as i32);
            pg_sys::FunctionCall2Coll(&raw mut (*entry).cmp_proc_finfo, pg_sys::DEFAULT_COLLATION_OID, left, right)
        };
        Some((order.value() as i32).cmp(&0))
    }

    /// Applies PostgreSQL's cast from the column's type, or converts through text if there is none.
    pub fn cast(self, target: Oid) -> Option<Datum> {
        let (text, source, mut function) = (self.text()?, self.type_oid(), Oid::INVALID);
        // This common case needs no catalog lookups.
        match (target, text.parse::<i64>()) {
            (pg_sys::INT8OID, Ok(number)) => return number.into_datum(),
            (pg_sys::INT4OID, Ok(number)) if i32::try_from(number).is_ok() => return (number as i32).into_datum(),
            _ => {}
        }
        if types::element(target) != Oid::INVALID && self.json_type() == "array" {
            return Some(parse(&self.array_text(), target));
        } else if source == target || source == pg_sys::TEXTOID || source == pg_sys::JSONBOID {
            return Some(parse(&text, target));
        }
        // SAFETY: the cast function gets a value of its source type. Only a modifier needs further arguments.
        unsafe {
            pg_sys::find_coercion_pathway(
                target,
                source,
                pg_sys::CoercionContext::COERCION_EXPLICIT,
                &raw mut function,
            );
            Some(match function != Oid::INVALID && pg_sys::get_func_nargs(function) == 1 {
                true => pg_sys::OidFunctionCall1Coll(function, Oid::INVALID, parse(&text, source)),
                false => parse(&io::output(parse(&text, source), source), target),
            })
        }
    }

    fn array_text(self) -> String {
        if self.json_type() != "array" {
            let quoted = |text: String| format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""));
            return self.text().map_or("NULL".into(), quoted);
        }
        // SAFETY: the function takes a jsonb and an index, and returns a jsonb, or NULL beyond the end.
        let element = |at: i32| unsafe {
            pg_sys::check_stack_depth();
            pgrx::direct_function_call_as_datum(pg_sys::jsonb_array_element, &[Some(self.datum), Some(at.into())])
                .map(|json| Self::of_jsonb(json).array_text())
        };
        format!("{{{}}}", (0..).map_while(element).collect::<Vec<_>>().join(","))
    }

    /// Returns the document in a text column, which is how the lake stores JSON, or else the value's own JSON.
    pub fn document(self) -> Option<String> {
        let text = self.text()?;
        let is_document = self.type_oid() == pg_sys::TEXTOID && Self::of_literal(&text).kind == JSON_LITERAL;
        Some(if is_document { text } else { self.json_text() })
    }
}
