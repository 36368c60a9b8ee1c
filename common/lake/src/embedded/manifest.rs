//! Reads manifests, also those whose bounds of strings are cut inside a character.
//!
//! DuckDB keeps the first 16 bytes (iceberg extension 45163a28), whatever they end in, and the `iceberg` crate then reads
//! nothing of the manifest. It reads them as bytes if the manifest's header calls the columns binary, and bytes are all that
//! is needed: bounds are ordered by them, and written again as they are.

use iceberg::spec::{Manifest, Schema, SchemaRef};
use serde_json::Value;

pub(crate) const MAGIC: &[u8] = b"Obj\x01";

/// A manifest with another header, and the schema of its own.
struct Relabelled {
    manifest: Vec<u8>,
    schema: Schema,
}

/// A manifest, and its schema where the manifest itself had to be read with another.
pub fn parse(bytes: &[u8]) -> iceberg::Result<(Manifest, Option<SchemaRef>)> {
    let error = match Manifest::parse_avro(bytes) {
        Ok(manifest) => return Ok((manifest, None)),
        Err(error) => error,
    };
    match relabel(bytes) {
        Some(relabelled) => Ok((Manifest::parse_avro(&relabelled.manifest)?, Some(relabelled.schema.into()))),
        None => Err(error),
    }
}

/// Calls the string columns binary, but for those that partitions are made of: their values are strings. None if this is no
/// manifest. Avro specification, "Object Container Files".
fn relabel(manifest: &[u8]) -> Option<Relabelled> {
    let mut rest = manifest.strip_prefix(MAGIC)?;
    let mut entries = Vec::new();
    loop {
        let mut count = long(&mut rest)?;
        if count == 0 {
            break;
        }
        if count < 0 {
            long(&mut rest)?; // bytes of the block
            count = -count;
        }
        for _ in 0..count {
            entries.push((bytes(&mut rest)?, bytes(&mut rest)?));
        }
    }
    let value = |name: &str| entries.iter().find(|(key, _)| *key == name.as_bytes()).map(|(_, value)| *value);
    let spec: Value = serde_json::from_slice(value("partition-spec")?).ok()?;
    let fields = spec.as_array().or_else(|| spec.get("fields")?.as_array())?;
    let sources: Vec<i64> = fields.iter().filter_map(|field| field.get("source-id")?.as_i64()).collect();
    let schema = value("schema")?;
    let mut relabelled: Value = serde_json::from_slice(schema).ok()?;
    call_binary(&mut relabelled, &sources);
    let relabelled = serde_json::to_vec(&relabelled).ok()?;

    let mut out = MAGIC.to_vec();
    put_long(&mut out, entries.len() as i64);
    for (key, value) in &entries {
        let value = if *key == b"schema" { &relabelled } else { *value };
        for part in [key, value] {
            put_long(&mut out, part.len() as i64);
            out.extend_from_slice(part);
        }
    }
    put_long(&mut out, 0);
    out.extend_from_slice(rest);
    Some(Relabelled { manifest: out, schema: serde_json::from_slice(schema).ok()? })
}

fn call_binary(schema: &mut Value, sources: &[i64]) {
    match schema {
        Value::Object(field) => {
            let is_source = field.get("id").and_then(Value::as_i64).is_some_and(|id| sources.contains(&id));
            if !is_source && field.contains_key("id") && field.get("type").is_some_and(|kind| kind == "string") {
                field.insert("type".to_owned(), "binary".into());
            }
            field.values_mut().for_each(|value| call_binary(value, sources));
        }
        Value::Array(values) => values.iter_mut().for_each(|value| call_binary(value, sources)),
        _ => {}
    }
}

/// A zigzag number of variable length.
pub(crate) fn long(from: &mut &[u8]) -> Option<i64> {
    let mut number = 0u64;
    for shift in (0..64).step_by(7) {
        let (byte, rest) = from.split_first()?;
        *from = rest;
        number |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some((number >> 1) as i64 ^ -((number & 1) as i64));
        }
    }
    None
}

pub(crate) fn put_long(out: &mut Vec<u8>, number: i64) {
    let mut number = ((number << 1) ^ (number >> 63)) as u64;
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

pub(crate) fn bytes<'a>(from: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(long(from)?).ok()?;
    let (bytes, rest) = from.split_at_checked(length)?;
    *from = rest;
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_read_as_written() {
        for number in [0, 1, -1, 63, 64, -65, 300, i64::MAX, i64::MIN] {
            let mut out = Vec::new();
            put_long(&mut out, number);
            assert_eq!(long(&mut out.as_slice()), Some(number));
        }
        assert_eq!(long(&mut [0x80u8].as_slice()), None);
    }

    #[test]
    fn strings_are_called_binary_but_those_of_partitions() {
        let mut schema = serde_json::json!({"type": "struct", "schema-id": 0, "fields": [
            {"id": 1, "name": "string", "required": false, "type": "string"},
            {"id": 2, "name": "p", "required": false, "type": "string"},
            {"id": 3, "name": "n", "required": false, "type": "long"}]});
        call_binary(&mut schema, &[2]);
        let types: Vec<_> = (0..3).map(|at| schema["fields"][at]["type"].clone()).collect();
        assert_eq!(types, ["binary", "string", "long"]);
        assert_eq!(schema["fields"][0]["name"], "string");
    }
}
