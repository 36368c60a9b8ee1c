//! Converts the lower and upper bounds of columns. A bound may be widened or omitted, but never narrowed.
//! Spec, "Binary single-value serialization".

use iceberg::spec::{DataContentType, DataFile, Datum, PrimitiveLiteral, PrimitiveType};

use super::field::DELETE_FILE_PATH;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    Lower,
    Upper,
}

/// Decodes a bound. If the bytes are not a valid bound, the error holds a valid substitute, if there is one.
///
/// DuckDB, which wrote the manifests of releases before 0.3.0, truncates strings in the middle of a character.
pub fn decode(bytes: &[u8], kind: &PrimitiveType, side: Side) -> Result<Datum, Option<Datum>> {
    match Datum::try_from_bytes(bytes, kind.clone()) {
        Ok(datum) if !datum.is_nan() => Ok(datum),
        Err(_) if *kind == PrimitiveType::String => {
            Err(bytes.utf8_chunks().next().and_then(|chunk| string_prefix(chunk.valid(), side)))
        }
        _ => Err(None),
    }
}

/// Shortens a string or binary bound to `length` characters or bytes. Returns `None` if no upper bound is that short.
pub fn truncate(bound: Datum, length: usize, side: Side) -> Option<Datum> {
    match (bound.literal(), bound.data_type()) {
        (PrimitiveLiteral::String(text), _) => match text.char_indices().nth(length) {
            Some((end, _)) => string_prefix(&text[..end], side),
            None => Some(bound),
        },
        (PrimitiveLiteral::Binary(bytes), PrimitiveType::Binary) if bytes.len() > length => {
            let mut prefix = bytes[..length].to_vec();
            if side == Side::Upper {
                prefix.truncate(prefix.iter().rposition(|byte| *byte < u8::MAX)? + 1);
                *prefix.last_mut()? += 1;
            }
            Some(Datum::binary(prefix))
        }
        _ => Some(bound),
    }
}

/// Returns a bound for all strings that begin with `prefix`.
fn string_prefix(prefix: &str, side: Side) -> Option<Datum> {
    match side {
        Side::Lower => Some(Datum::string(prefix)),
        Side::Upper => prefix.char_indices().rev().find_map(|(index, last)| {
            let next = (last..=char::MAX).nth(1)?;
            Some(Datum::string(format!("{}{next}", &prefix[..index])))
        }),
    }
}

/// Serializes a value.
pub fn encode(value: &PrimitiveLiteral) -> Option<Vec<u8>> {
    Some(match value {
        PrimitiveLiteral::Boolean(value) => vec![u8::from(*value)],
        PrimitiveLiteral::Int(value) => value.to_le_bytes().into(),
        PrimitiveLiteral::Long(value) => value.to_le_bytes().into(),
        PrimitiveLiteral::Float(value) => value.to_le_bytes().into(),
        PrimitiveLiteral::Double(value) => value.to_le_bytes().into(),
        PrimitiveLiteral::String(value) => value.as_bytes().into(),
        PrimitiveLiteral::Binary(value) => value.clone(),
        PrimitiveLiteral::UInt128(value) => value.to_be_bytes().into(),
        PrimitiveLiteral::Int128(value) => {
            let sign_bits = value.leading_zeros().max(value.leading_ones());
            value.to_be_bytes()[(sign_bits as usize - 1) / 8..].into()
        }
        PrimitiveLiteral::AboveMax | PrimitiveLiteral::BelowMin => return None,
    })
}

/// Returns the only data file that a position delete file refers to, if its manifest entry shows that. A writer that
/// truncates both bounds of the path in the same way causes a prefix to be returned, which names no file of the table.
pub fn referenced_data_file(file: &DataFile) -> Option<String> {
    if file.content_type() != DataContentType::PositionDeletes {
        return None;
    }
    file.referenced_data_file().or_else(|| {
        let (lower, upper) = (file.lower_bounds().get(&DELETE_FILE_PATH)?, file.upper_bounds().get(&DELETE_FILE_PATH)?);
        match lower.literal() {
            PrimitiveLiteral::String(path) if lower == upper => Some(path.clone()),
            _ => None,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_string_that_ends_inside_a_character_is_widened() {
        let decode = |side| decode(&"aéé".as_bytes()[..4], &PrimitiveType::String, side);
        assert_eq!(decode(Side::Lower), Err(Some(Datum::string("aé"))));
        assert_eq!(decode(Side::Upper), Err(Some(Datum::string("aê"))));
    }

    #[test]
    fn a_truncated_upper_bound_is_greater() {
        let upper = |bound| truncate(bound, 2, Side::Upper);
        assert_eq!(upper(Datum::string("ab")), Some(Datum::string("ab")));
        assert_eq!(upper(Datum::string("a\u{d7ff}c")), Some(Datum::string("a\u{e000}")));
        assert_eq!(upper(Datum::string("a\u{10ffff}c")), Some(Datum::string("b")));
        assert_eq!(upper(Datum::binary([1, 255, 0])), Some(Datum::binary([2])));
        assert_eq!(upper(Datum::binary([255, 255, 0])), None);
    }

    #[test]
    fn decimals_use_the_fewest_bytes() {
        for (value, bytes) in
            [(0, &[0][..]), (-1, &[255]), (127, &[127]), (128, &[0, 128]), (-128, &[128]), (-129, &[255, 127])]
        {
            assert_eq!(encode(&PrimitiveLiteral::Int128(value)).unwrap(), bytes);
        }
    }
}
