//! Reads and edits the records of an Avro container file. The header and all values that are not edited keep their encoding,
//! so a manifest of any writer and format version stays as valid as it was.

use std::collections::HashMap;

use apache_avro::Codec;
use serde_json::Value;

use crate::embedded::manifest::{MAGIC, bytes, long, put_long};

const SYNC_BYTES: usize = 16;
/// Iceberg's schemas are shallow. The limit stops a recursive schema.
const DEPTH_MAX: usize = 32;

/// An encoded value. Union indexes and array lengths are `Raw`, so they cannot be mistaken for a field's value.
enum Leaf {
    Long(i64),
    Bytes(Vec<u8>),
    Raw(Vec<u8>),
}

/// The values of one record in the order of their encoding, each with the Iceberg field ID of the field that holds it.
#[derive(Default)]
pub struct Record(Vec<(i64, Leaf)>);

impl Record {
    pub fn long(&self, field: i64) -> Option<i64> {
        self.0.iter().find_map(|(id, leaf)| match leaf {
            Leaf::Long(value) if *id == field => Some(*value),
            _ => None,
        })
    }

    pub fn text(&self, field: i64) -> Option<String> {
        self.0.iter().find_map(|(id, leaf)| match leaf {
            Leaf::Bytes(value) if *id == field => String::from_utf8(value.clone()).ok(),
            _ => None,
        })
    }

    pub fn set_long(&mut self, field: i64, new: i64) {
        for (id, leaf) in &mut self.0 {
            if let (true, Leaf::Long(value)) = (*id == field, leaf) {
                *value = new;
            }
        }
    }

    pub fn set_text(&mut self, field: i64, new: &str) {
        for (id, leaf) in &mut self.0 {
            if let (true, Leaf::Bytes(value)) = (*id == field, leaf) {
                *value = new.into();
            }
        }
    }

    /// Replaces the value of `key` in the map whose keys have the field ID `key_field`, if the map has that key.
    pub fn set_map_value(&mut self, key_field: i64, key: i64, new: &str) {
        let is_key = |(id, leaf): &(i64, Leaf)| *id == key_field && matches!(leaf, Leaf::Long(found) if *found == key);
        let Some(at) = self.0.iter().position(is_key) else { return };
        let value = self.0[at + 1..].iter_mut().find(|(_, leaf)| !matches!(leaf, Leaf::Raw(_)));
        if let Some((_, Leaf::Bytes(value))) = value {
            *value = new.into();
        }
    }

    fn push_number(&mut self, number: i64) {
        let mut raw = Vec::new();
        put_long(&mut raw, number);
        self.0.push((-1, Leaf::Raw(raw)));
    }

    fn encode(&self, out: &mut Vec<u8>) {
        for (_, leaf) in &self.0 {
            match leaf {
                Leaf::Long(value) => put_long(out, *value),
                Leaf::Bytes(value) => {
                    put_long(out, value.len() as i64);
                    out.extend_from_slice(value);
                }
                Leaf::Raw(value) => out.extend_from_slice(value),
            }
        }
    }
}

pub struct Container {
    /// Everything before the first block. It ends with the sync marker.
    header: Vec<u8>,
    codec: Codec,
    pub records: Vec<Record>,
}

impl Container {
    /// Returns `None` if the file is not a valid container.
    pub fn parse(file: &[u8]) -> Option<Self> {
        let mut rest = file.strip_prefix(MAGIC)?;
        let mut properties = HashMap::new();
        while let count @ 1.. = block_length(&mut rest)? {
            for _ in 0..count {
                properties.insert(std::str::from_utf8(bytes(&mut rest)?).ok()?, bytes(&mut rest)?);
            }
        }
        take(&mut rest, SYNC_BYTES)?;
        let header = file[..file.len() - rest.len()].to_vec();
        let schema: Value = serde_json::from_slice(properties.get("avro.schema")?).ok()?;
        let codec: Codec = match properties.get("avro.codec") {
            Some(name) => std::str::from_utf8(name).ok()?.parse().ok()?,
            None => Codec::Null,
        };
        let mut types = Types::default();
        types.collect(&schema);
        let mut records = Vec::new();
        while !rest.is_empty() {
            let count = long(&mut rest)?;
            let mut block = bytes(&mut rest)?.to_vec();
            take(&mut rest, SYNC_BYTES)?;
            codec.decompress(&mut block).ok()?;
            let mut block = block.as_slice();
            for _ in 0..count {
                let mut record = Record::default();
                block.first()?;
                types.decode(&schema, -1, &mut block, &mut record, 0)?;
                records.push(record);
            }
        }
        Some(Self { header, codec, records })
    }

    pub fn encode(&self) -> Option<Vec<u8>> {
        let mut out = self.header.clone();
        for records in self.records.chunks(64) {
            let mut block = Vec::new();
            records.iter().for_each(|record| record.encode(&mut block));
            self.codec.compress(&mut block).ok()?;
            put_long(&mut out, records.len() as i64);
            put_long(&mut out, block.len() as i64);
            out.extend_from_slice(&block);
            out.extend_from_slice(&self.header[self.header.len() - SYNC_BYTES..]);
        }
        Some(out)
    }
}

/// The named types of a schema.
#[derive(Default)]
struct Types<'a>(HashMap<&'a str, &'a Value>);

impl<'a> Types<'a> {
    fn collect(&mut self, schema: &'a Value) {
        if let (Some("record" | "fixed" | "enum"), Some(name)) = (schema["type"].as_str(), schema["name"].as_str()) {
            self.0.insert(name, schema);
        }
        match schema {
            Value::Object(members) => members.values().for_each(|member| self.collect(member)),
            Value::Array(members) => members.iter().for_each(|member| self.collect(member)),
            _ => {}
        }
    }

    /// Avro specification, "Binary Encoding".
    fn decode(&self, schema: &Value, field: i64, from: &mut &[u8], out: &mut Record, depth: usize) -> Option<()> {
        let depth = (depth < DEPTH_MAX).then_some(depth + 1)?;
        if let Value::Array(branches) = schema {
            let index = long(from)?;
            out.push_number(index);
            return self.decode(branches.get(usize::try_from(index).ok()?)?, field, from, out, depth);
        }
        let Some(kind) = schema.as_str().or(schema["type"].as_str()) else {
            return self.decode(schema.get("type")?, field, from, out, depth);
        };
        let leaf = match kind {
            "null" => return Some(()),
            "int" | "long" | "enum" => Leaf::Long(long(from)?),
            "string" | "bytes" => Leaf::Bytes(bytes(from)?.to_vec()),
            "boolean" => Leaf::Raw(take(from, 1)?),
            "float" => Leaf::Raw(take(from, 4)?),
            "double" => Leaf::Raw(take(from, 8)?),
            "fixed" => Leaf::Raw(take(from, usize::try_from(schema["size"].as_u64()?).ok()?)?),
            "record" => {
                return schema["fields"].as_array()?.iter().try_for_each(|member| {
                    self.decode(&member["type"], member["field-id"].as_i64().unwrap_or(-1), from, out, depth)
                });
            }
            "array" => loop {
                let count = block_length(from)?;
                out.push_number(count);
                if count == 0 {
                    return Some(());
                }
                (0..count).try_for_each(|_| self.decode(&schema["items"], field, from, out, depth))?;
            },
            name => return self.decode(self.0.get(name)?, field, from, out, depth),
        };
        out.0.push((field, leaf));
        Some(())
    }
}

/// The number of items in the next block of an array or a map. A negative number is followed by the block's size.
fn block_length(from: &mut &[u8]) -> Option<i64> {
    let count = long(from)?;
    if count < 0 {
        long(from)?;
    }
    count.checked_abs().filter(|count| *count as usize <= from.len())
}

fn take(from: &mut &[u8], length: usize) -> Option<Vec<u8>> {
    let (taken, rest) = from.split_at_checked(length)?;
    *from = rest;
    Some(taken.to_vec())
}
