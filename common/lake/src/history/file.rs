//! The format of a history file, which is gzipped JSON in a single Avro record. Table buckets accept only the types
//! of files that Iceberg itself uses.

use std::io::{Read, Write};

use coldfront_core::checksum::seal;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use iceberg::spec::{Snapshot, SnapshotLog};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use uuid::Uuid;

use crate::error::{LakeError, Result};
use crate::manifest::avro::{Decoder, Encoder, Token, put_bytes};
use crate::metadata::summary::ONLY_NEW_FILES;
use crate::store::object_url;

const SCHEMA: &str = r#"{"type":"record","name":"history","fields":[{"name":"json_gz","type":"bytes","field-id":1}]}"#;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct HistoryFile {
    /// A client may copy the properties of one table to another, which must not inherit the snapshots.
    pub table_uuid: String,
    /// The files with the preceding snapshots, oldest first. The first of them continues the list.
    pub earlier: Vec<String>,
    /// Shorter versions of this file, to which earlier states of the table refer.
    pub replaces: Vec<String>,
    /// Oldest first.
    pub entries: Vec<Entry>,
    pub snapshot_log: Vec<SnapshotLog>,
}

/// A snapshot that was moved out of the table's metadata.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Entry {
    pub id: i64,
    pub sequence_number: i64,
    /// The snapshot was replaced no later than this. The values increase strictly along a table's history.
    pub replaced_ms: i64,
    /// The snapshot that followed. Some catalogs clear its parent when this one is removed. Release 0.3.0 omitted this.
    pub(super) child: Option<i64>,
    /// Kept as text, which takes a fraction of the memory.
    pub(super) snapshot: Box<RawValue>,
}

impl Entry {
    /// Whether each file of this snapshot is either in `previous` or was written for it.
    pub fn only_builds_on(&self, previous: &Entry) -> bool {
        // Parsing every entry would take longer than the rest of an expiry. A quote within a value would be escaped.
        previous.child == Some(self.id) && self.snapshot.get().contains(&format!(r#""{ONLY_NEW_FILES}":"true""#))
    }

    pub fn snapshot(&self) -> Result<Snapshot> {
        // The `iceberg` crate deserializes a snapshot only as part of a table or an update.
        let update = format!(r#"{{"action":"add-snapshot","snapshot":{}}}"#, self.snapshot.get());
        match serde_json::from_str(&update) {
            Ok(iceberg::TableUpdate::AddSnapshot { snapshot }) => Ok(snapshot),
            _ => Err(LakeError::Refused(format!("snapshot {} in the table's history files is invalid", self.id))),
        }
    }
}

impl HistoryFile {
    /// Returns `None` if the file is damaged, or belongs to another table.
    pub fn decode(url: &str, content: &[u8], table: Uuid) -> Option<Self> {
        seal::verify(url, content).ok()?;
        Self::parse(content).filter(|file| file.table_uuid == table.to_string())
    }

    fn parse(content: &[u8]) -> Option<Self> {
        let records = Decoder::new(content)?.records(|tokens| {
            let [(_, Token::Record), (_, Token::Bytes(compressed))] = tokens else { return None };
            let mut text = Vec::new();
            GzDecoder::new(*compressed).read_to_end(&mut text).ok()?;
            serde_json::from_slice::<Self>(&text).ok()
        });
        records?.pop()
    }

    pub fn encode(&self, url: &str) -> std::io::Result<Vec<u8>> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(&serde_json::to_vec(self)?)?;
        let file = Encoder::new(SCHEMA, &[]).file(url, &[encoder.finish()?], |compressed, out| {
            put_bytes(out, compressed);
            Some(())
        });
        file.ok_or_else(|| std::io::Error::other("could not encode a history file"))
    }
}

/// The name holds the time of the last entry, so that an expired file is recognized without reading it.
pub(super) fn new_url(directory: &str, last_replaced_ms: i64) -> String {
    object_url::join(directory, &format!("history-{last_replaced_ms}-{:016x}.avro", Uuid::new_v4().as_u64_pair().1))
}

/// Returns [`Entry::replaced_ms`] of the last entry of a history file, or zero if the URL names no such file.
pub fn last_replaced_ms(url: &str) -> i64 {
    url.rsplit_once("/history-").and_then(|(_, name)| name.split('-').next()?.parse().ok()).unwrap_or(0)
}
