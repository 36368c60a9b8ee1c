//! Avro object container files, as far as Iceberg uses them. Avro specification, "Binary Encoding".
//!
//! A record is decoded into a flat sequence of tokens, each labelled with the Iceberg field ID that it belongs to. The
//! keys and values of a map and the members of a partition tuple carry the ID of the enclosing field. Encoding the same
//! tokens reproduces the record. Functions return `None` for malformed input.

use std::borrow::Cow;
use std::collections::HashMap;
use std::rc::Rc;

use apache_avro::Codec;
use coldfront_core::checksum::seal;
use serde_json::Value;

use super::field;

const MAGIC: &[u8] = b"Obj\x01";
const SYNC_BYTES: usize = 16;
/// The count of this many entries takes one byte, which keeps the checksum at its fixed position.
const HEADER_BLOCK_ENTRIES: usize = 63;
/// A block is closed when it reaches this size before compression.
const BLOCK_BYTES: usize = 64 * 1024;
/// The label of a field without an ID.
const NO_FIELD: i32 = -1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Token<'a> {
    Null,
    /// An `int`, `long` or `enum`.
    Long(i64),
    /// A `string` or `bytes`.
    Bytes(&'a [u8]),
    /// A `fixed`, `boolean`, `float` or `double`.
    Fixed(&'a [u8]),
    /// The start of a record.
    Record,
    /// The index of the union branch that follows.
    Branch(i64),
    /// The number of array items that follow. Zero ends the array.
    Items(i64),
}

impl Token<'_> {
    pub fn encode(self, out: &mut Vec<u8>) {
        match self {
            Self::Null | Self::Record => {}
            Self::Long(number) | Self::Branch(number) | Self::Items(number) => put_long(out, number),
            Self::Bytes(bytes) => put_bytes(out, bytes),
            Self::Fixed(bytes) => out.extend_from_slice(bytes),
        }
    }
}

/// A schema, reduced to what determines the encoding.
enum Node {
    Null,
    Long,
    Bytes,
    Fixed(usize),
    Union(Vec<Rc<Node>>),
    Array(Rc<Node>),
    /// A member without a label inherits that of the record.
    Record(Vec<(Option<i32>, Rc<Node>)>),
}

impl Node {
    /// A named type is registered only when it is complete, so a recursive schema is rejected.
    fn compile<'a>(schema: &'a Value, named: &mut HashMap<&'a str, Rc<Self>>) -> Option<Rc<Self>> {
        if let Value::Array(branches) = schema {
            let branches = branches.iter().map(|branch| Self::compile(branch, named));
            return Some(Rc::new(Self::Union(branches.collect::<Option<_>>()?)));
        }
        let Some(kind) = schema.as_str().or(schema["type"].as_str()) else {
            return Self::compile(schema.get("type")?, named);
        };
        let node = Rc::new(match kind {
            "null" => Self::Null,
            "int" | "long" | "enum" => Self::Long,
            "string" | "bytes" => Self::Bytes,
            "boolean" => Self::Fixed(1),
            "float" => Self::Fixed(4),
            "double" => Self::Fixed(8),
            "fixed" => Self::Fixed(usize::try_from(schema["size"].as_u64()?).ok()?),
            "array" => Self::Array(Self::compile(&schema["items"], named)?),
            "map" => {
                let entry = vec![(None, Rc::new(Self::Bytes)), (None, Self::compile(&schema["values"], named)?)];
                Self::Array(Rc::new(Self::Record(entry)))
            }
            "record" => {
                let members = schema["fields"].as_array()?.iter().map(|member| {
                    let id = member["field-id"].as_i64().and_then(|id| i32::try_from(id).ok()).unwrap_or(NO_FIELD);
                    let is_in_map = matches!(member["name"].as_str()?, "key" | "value");
                    Some(((!is_in_map).then_some(id), Self::compile(&member["type"], named)?))
                });
                Self::Record(members.collect::<Option<_>>()?)
            }
            name => return named.get(name.rsplit('.').next()?).cloned(),
        });
        if let Some(name) = schema["name"].as_str() {
            named.insert(name.rsplit('.').next()?, Rc::clone(&node));
        }
        Some(node)
    }

    fn decode<'a>(&self, id: i32, from: &mut &'a [u8], out: &mut Vec<(i32, Token<'a>)>) -> Option<()> {
        match self {
            Self::Null => out.push((id, Token::Null)),
            Self::Long => out.push((id, Token::Long(long(from)?))),
            Self::Bytes => out.push((id, Token::Bytes(bytes(from)?))),
            Self::Fixed(length) => out.push((id, Token::Fixed(from.split_off(..*length)?))),
            Self::Union(branches) => {
                let index = long(from)?;
                out.push((id, Token::Branch(index)));
                branches.get(usize::try_from(index).ok()?)?.decode(id, from, out)?;
            }
            Self::Array(item) => {
                while let count @ 1.. = item_count(from)? {
                    out.push((id, Token::Items(count)));
                    (0..count).try_for_each(|_| item.decode(id, from, out))?;
                }
                out.push((id, Token::Items(0)));
            }
            Self::Record(members) => {
                out.push((id, Token::Record));
                for (label, member) in members {
                    member.decode(label.filter(|_| id != field::PARTITION).unwrap_or(id), from, out)?;
                }
            }
        }
        Some(())
    }
}

pub struct Decoder<'a> {
    pub properties: HashMap<&'a str, &'a [u8]>,
    /// Everything before the first block. It ends with the sync marker.
    header: &'a [u8],
    blocks: &'a [u8],
    codec: Codec,
    schema: Rc<Node>,
}

impl<'a> Decoder<'a> {
    pub fn new(file: &'a [u8]) -> Option<Self> {
        let mut rest = file.strip_prefix(MAGIC)?;
        let mut properties = HashMap::new();
        while let count @ 1.. = item_count(&mut rest)? {
            for _ in 0..count {
                properties.insert(std::str::from_utf8(bytes(&mut rest)?).ok()?, bytes(&mut rest)?);
            }
        }
        let (header, blocks) = file.split_at_checked(file.len() - rest.len() + SYNC_BYTES)?;
        let schema: Value = serde_json::from_slice(properties.get("avro.schema")?).ok()?;
        let codec = match properties.get("avro.codec") {
            Some(name) => std::str::from_utf8(name).ok()?.parse().ok()?,
            None => Codec::Null,
        };
        Some(Self { properties, header, blocks, codec, schema: Node::compile(&schema, &mut HashMap::new())? })
    }

    /// Converts the tokens of each record.
    pub fn records<T>(&self, mut convert: impl FnMut(&[(i32, Token<'_>)]) -> Option<T>) -> Option<Vec<T>> {
        let (mut rest, mut records) = (self.blocks, Vec::new());
        while !rest.is_empty() {
            let count = long(&mut rest)?;
            let mut block = Cow::Borrowed(bytes(&mut rest)?);
            self.header.ends_with(rest.split_off(..SYNC_BYTES)?).then_some(())?;
            if self.codec != Codec::Null {
                self.codec.decompress(block.to_mut()).ok()?;
            }
            let (mut block, mut tokens) = (&*block, Vec::new());
            (usize::try_from(count).ok()? <= block.len()).then_some(())?;
            for _ in 0..count {
                tokens.clear();
                self.schema.decode(NO_FIELD, &mut block, &mut tokens)?;
                records.push(convert(&tokens)?);
            }
            block.is_empty().then_some(())?;
        }
        Some(records)
    }

    /// Returns an encoder for files with the same properties, codec and sync marker.
    pub fn encoder(&self) -> Encoder {
        let mut properties: Vec<_> = self.properties.iter().map(|(key, value)| (*key, *value)).collect();
        properties.retain(|(key, _)| *key != seal::KEY);
        // A repeated rewrite must produce the same bytes.
        properties.sort_unstable();
        Encoder::with_header(properties, &self.header[self.header.len() - SYNC_BYTES..], self.codec)
    }
}

pub struct Encoder {
    header: Vec<u8>,
    codec: Codec,
}

impl Encoder {
    pub fn new(schema: &str, properties: &[(&str, String)]) -> Self {
        let standard = [("avro.schema", schema), ("avro.codec", "null")];
        let all = properties.iter().map(|(key, value)| (*key, value.as_str())).chain(standard);
        let all = all.map(|(key, value)| (key, value.as_bytes())).collect();
        Self::with_header(all, uuid::Uuid::new_v4().as_bytes(), Codec::Null)
    }

    fn with_header(mut properties: Vec<(&str, &[u8])>, sync: &[u8], codec: Codec) -> Self {
        properties.insert(0, (seal::KEY, seal::PLACEHOLDER.as_bytes()));
        let mut header = MAGIC.to_vec();
        for block in properties.chunks(HEADER_BLOCK_ENTRIES) {
            put_long(&mut header, block.len() as i64);
            for (key, value) in block {
                put_bytes(&mut header, key.as_bytes());
                put_bytes(&mut header, value);
            }
        }
        put_long(&mut header, 0);
        header.extend_from_slice(sync);
        Self { header, codec }
    }

    /// Returns the complete file `url`, with its checksum. `encode` appends the encoding of one record.
    pub fn file<T>(
        &self,
        url: &str,
        records: &[T],
        mut encode: impl FnMut(&T, &mut Vec<u8>) -> Option<()>,
    ) -> Option<Vec<u8>> {
        let (mut file, mut block, mut count) = (self.header.clone(), Vec::new(), 0);
        for (index, record) in records.iter().enumerate() {
            encode(record, &mut block)?;
            count += 1;
            if block.len() >= BLOCK_BYTES || index + 1 == records.len() {
                self.codec.compress(&mut block).ok()?;
                put_long(&mut file, std::mem::take(&mut count));
                put_bytes(&mut file, &block);
                file.extend_from_slice(&self.header[self.header.len() - SYNC_BYTES..]);
                block.clear();
            }
        }
        seal::seal_avro(url, &mut file);
        Some(file)
    }
}

/// Reads the number of items in the next block of an array or a map. A negative number is followed by the block's size.
fn item_count(from: &mut &[u8]) -> Option<i64> {
    let count = long(from)?;
    if count < 0 {
        long(from)?;
    }
    count.checked_abs().filter(|count| *count as usize <= from.len())
}

/// Reads a variable-length zigzag integer.
fn long(from: &mut &[u8]) -> Option<i64> {
    let (mut number, mut shift) = (0u64, 0);
    while let ([byte, rest @ ..], ..64) = (*from, shift) {
        *from = rest;
        number |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some((number >> 1) as i64 ^ -((number & 1) as i64));
        }
        shift += 7;
    }
    None
}

fn bytes<'a>(from: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(long(from)?).ok()?;
    from.split_off(..length)
}

pub fn put_long(out: &mut Vec<u8>, number: i64) {
    let mut number = ((number << 1) ^ (number >> 63)) as u64;
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

pub fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_long(out, bytes.len() as i64);
    out.extend_from_slice(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_round_trip() {
        for number in [0, 1, -1, 63, 64, -65, 300, i64::MAX, i64::MIN] {
            let mut out = Vec::new();
            put_long(&mut out, number);
            assert_eq!(long(&mut out.as_slice()), Some(number));
        }
        assert_eq!(long(&mut [0x80u8].as_slice()), None);
    }
}
