//! The format of the three kinds of WAL record. WAL archives keep them for years, so it must never change.
//!
//! A name is a path below the warehouse, in UTF-8. One that ends with a slash stands for a directory. All numbers are
//! little-endian.

/// The ID of the custom resource manager. PostgreSQL's wiki lists the IDs that other extensions use.
pub const RESOURCE_MANAGER_ID: u8 = 207;

/// The `xl_info` of a [`Part`].
pub const WRITE: u8 = 0x00;
/// The `xl_info` of a removal, whose data is a list of names. A zero byte ends each of them.
pub const REMOVE: u8 = 0x10;
/// The `xl_info` of an [`Erasure`].
pub const ERASE: u8 = 0x20;

/// The most content that one record carries. Other sessions cannot flush the WAL past a record while it is copied.
pub const CONTENT_MAX_BYTES: usize = 1 << 20;

/// A part of a file. Its record has the offset and the file's size in eight bytes each, the name with a final zero
/// byte, and the content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Part<'a> {
    pub name: &'a str,
    pub offset: u64,
    /// The size of the whole file.
    pub file_bytes: u64,
    pub content: &'a [u8],
}

impl<'a> Part<'a> {
    /// Returns the bytes that precede the content.
    pub fn header(&self) -> Vec<u8> {
        [&self.offset.to_le_bytes()[..], &self.file_bytes.to_le_bytes(), self.name.as_bytes(), &[0]].concat()
    }

    pub fn decode(data: &'a [u8]) -> Option<Self> {
        let (offset, rest) = data.split_first_chunk()?;
        let (file_bytes, rest) = rest.split_first_chunk()?;
        let end = rest.iter().position(|byte| *byte == 0)?;
        Some(Self {
            name: std::str::from_utf8(&rest[..end]).ok()?,
            offset: u64::from_le_bytes(*offset),
            file_bytes: u64::from_le_bytes(*file_bytes),
            content: &rest[end + 1..],
        })
    }
}

/// Returns the data of as many records as the removal of these names needs.
pub fn encode_removals<'a>(names: impl IntoIterator<Item = &'a str>) -> Vec<Vec<u8>> {
    let mut records: Vec<Vec<u8>> = Vec::new();
    for name in names {
        let entry = [name.as_bytes(), &[0]].concat();
        match records.last_mut() {
            Some(last) if last.len() + entry.len() <= CONTENT_MAX_BYTES => last.extend(entry),
            _ => records.push(entry),
        }
    }
    records
}

pub fn decode_removal(data: &[u8]) -> Option<Vec<&str>> {
    Some(std::str::from_utf8(data).ok()?.strip_suffix('\0')?.split('\0').collect())
}

/// The end of an erasure, after which other servers must discard what they alone have of a table. Its record has the
/// UUID, the directory and the kept files, and a zero byte ends each of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Erasure<'a> {
    pub table_uuid: &'a str,
    /// The table's directory. It is empty unless the table is in the default warehouse.
    pub directory: &'a str,
    /// All files that the primary has in that directory.
    pub kept: Vec<&'a str>,
}

impl<'a> Erasure<'a> {
    pub fn encode(&self) -> Vec<u8> {
        let fields = [&self.table_uuid, &self.directory].into_iter().chain(&self.kept);
        fields.flat_map(|field| field.bytes().chain([0])).collect()
    }

    pub fn decode(data: &'a [u8]) -> Option<Self> {
        let fields = decode_removal(data)?;
        let [table_uuid, directory, kept @ ..] = &fields[..] else { return None };
        Some(Self { table_uuid, directory, kept: kept.to_vec() }).filter(Self::has_valid_uuid)
    }

    /// The UUID becomes part of a file's name.
    pub fn has_valid_uuid(&self) -> bool {
        self.table_uuid.len() == 36 && self.table_uuid.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-')
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_erasure_has_a_fixed_format() {
        let table_uuid = "0a1b2c3d-0000-4000-8000-00000000000f";
        let erasure = Erasure { table_uuid, directory: "t", kept: vec!["t/x", "t/data/y"] };
        let stored = format!("{table_uuid}\0t\0t/x\0t/data/y\0").into_bytes();
        assert_eq!(erasure.encode(), stored);
        assert_eq!(Erasure::decode(&stored), Some(erasure));
        let elsewhere = Erasure { table_uuid, directory: "", kept: Vec::new() };
        assert_eq!(Erasure::decode(&elsewhere.encode()), Some(elsewhere));
        assert_eq!(Erasure::decode(b"../x\0t\0"), None);
    }

    #[test]
    fn a_part_has_a_fixed_format() {
        let stored = b"\x02\x01\0\0\0\0\0\0\x05\x01\0\0\0\0\0\0t/x\0a\0c";
        let part = Part { name: "t/x", offset: 258, file_bytes: 261, content: b"a\0c" };
        assert_eq!([&part.header(), part.content].concat(), stored);
        assert_eq!(Part::decode(stored), Some(part));
        assert_eq!(Part::decode(&stored[..18]), None);
    }

    #[test]
    fn a_removal_has_a_fixed_format() {
        assert_eq!(encode_removals(["t/x", "t/"]), [b"t/x\0t/\0"]);
        assert_eq!(decode_removal(b"t/x\0t/\0"), Some(vec!["t/x", "t/"]));
        assert_eq!(decode_removal(b"t/x"), None);
    }

    #[test]
    fn a_large_removal_takes_several_records() {
        let names: Vec<String> = (0..30_000).map(|number| format!("{number:070}")).collect();
        let records = encode_removals(names.iter().map(String::as_str));
        assert_eq!(records.len(), 3);
        assert_eq!(records.iter().flat_map(|data| decode_removal(data).unwrap()).collect::<Vec<_>>(), names);
    }
}
