//! The names in a bucket. Every object that can be removed has the time of its writer in its key, and no key is used twice.
//!
//! | Key below the bucket's URL | Object |
//! |---|---|
//! | `files/STAMP/NAME` | An offloaded file, or one that release 0.6.0 has published |
//! | `tables/DATABASE/SCHEMA/TABLE/metadata/VERSION-STAMP.metadata.json` | A state of a table that release 0.6.0 has published |
//! | `servers/SERVER/STAMP.json.gz` | A list of the objects that a server needs |
//! | `servers/SERVER/STAMP.horizon` | The backups that a server keeps, from a run of `expire-bucket` |
//! | `servers/SERVER/STAMP.dismissed` | The departure of a server from the bucket |
//! | `servers/SERVER/STAMP.gone` | The dismissal of a server by an administrator |
//! | `expiries/STAMP.json` | A run of `expire-bucket` of release 0.6.0 |
//! | Anything else below `tables/DATABASE/` | A location of [published tables](crate::publishing), which removes its own objects |

use chrono::{DateTime, NaiveDateTime};

use crate::store::object_url::join;

pub const FILES: &str = "files";
pub const TABLES: &str = "tables";
pub const SERVERS: &str = "servers";
pub const EXPIRIES: &str = "expiries";
const RUNS: &str = "runs";
/// Names the newest metadata file of a published table for engines that have no catalog.
const HINT: &str = "metadata/version-hint.text";

const TIME_FORMAT: &str = "%Y%m%d%H%M%S%3f";
const METADATA_SUFFIX: &str = ".metadata.json";

/// Returns a unique name that begins with a time. Trino accepts only hexadecimal digits and hyphens in that of a metadata file.
fn stamp(time_ms: i64) -> String {
    let time = DateTime::from_timestamp_millis(time_ms).unwrap_or_default().format(TIME_FORMAT);
    format!("{time}-{:08x}", uuid::Uuid::new_v4().as_fields().0)
}

fn time_of_stamp(stamp: &str) -> Option<i64> {
    let (time, random) = stamp.split_once('-')?;
    let time = NaiveDateTime::parse_from_str(time, TIME_FORMAT).ok()?.and_utc().timestamp_millis();
    (random.len() == 8 && random.bytes().all(|digit| digit.is_ascii_hexdigit())).then_some(time)
}

pub fn new_file(bucket: &str, name: &str, time_ms: i64) -> String {
    join(bucket, &format!("{FILES}/{}/{name}", stamp(time_ms)))
}

/// Returns where a database leaves the marks of its runs, or `None` if `uuid` is not one.
pub fn run_marks(bucket: &str, uuid: &str) -> Option<String> {
    uuid::Uuid::try_parse(uuid).ok().map(|uuid| join(bucket, &format!("{RUNS}/{uuid}.json")))
}

/// Returns where `offload()` publishes a table. A byte that some engine or store might not take literally becomes `~` and two digits.
pub fn table_location(bucket: &str, names: [&str; 3]) -> String {
    let escape = |byte: u8| match byte {
        b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'_' | b'-' => char::from(byte).to_string(),
        _ => format!("~{byte:02X}"),
    };
    let names = names.map(|name| name.bytes().map(escape).collect::<String>());
    join(bucket, &format!("{TABLES}/{}", names.join("/")))
}

/// Returns when an object that can expire was written, or `None` if the key is not that of such an object.
pub fn time_of_object(key: &str) -> Option<i64> {
    match key.split('/').collect::<Vec<_>>()[..] {
        [FILES, stamp, _] => time_of_stamp(stamp),
        [TABLES, _, _, _, "metadata", name] => time_of_stamp(name.strip_suffix(METADATA_SUFFIX)?.split_once('-')?.1),
        _ => None,
    }
}

pub fn time_of_expiry(key: &str) -> Option<i64> {
    time_of_stamp(key.strip_prefix(EXPIRIES)?.strip_prefix('/')?.strip_suffix(".json")?)
}

/// Whether the names of a key, or of a directory, follow this layout. COPY must not use such an object, so each new kind
/// belongs here.
pub fn is_reserved(names: &[&str]) -> bool {
    match names {
        [FILES, stamp, ..] => time_of_stamp(stamp).is_some(),
        [SERVERS, _, _] => Entry::parse(&names.join("/")).is_some(),
        [EXPIRIES, _] => time_of_expiry(&names.join("/")).is_some(),
        [RUNS, name] => name.strip_suffix(".json").is_some_and(|uuid| uuid::Uuid::try_parse(uuid).is_ok()),
        [TABLES, _, _, _, rest @ ..] => {
            rest.join("/") == HINT || matches!(rest, ["metadata", name] if name.ends_with(METADATA_SUFFIX))
        }
        _ => false,
    }
}

/// Whether these names could be those of a directory above such objects, even of one that does not exist yet.
pub fn is_directory(names: &[&str]) -> bool {
    match names {
        [FILES | SERVERS | EXPIRIES | RUNS] => true,
        [SERVERS, server] => uuid::Uuid::try_parse(server).is_ok(),
        // The periods in the name of a table are escaped.
        [TABLES, rest @ ..] => rest.len() <= 3 && !rest.iter().any(|name| name.contains('.')),
        _ => false,
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    List,
    Horizon,
    /// Ends the last list. The server needs no object any more, but its backups may.
    Departure,
    /// Ends the last list and the horizon.
    Dismissal,
}

impl Kind {
    const ALL: [Self; 4] = [Self::List, Self::Horizon, Self::Departure, Self::Dismissal];

    fn suffix(self) -> &'static str {
        match self {
            Self::List => ".json.gz",
            Self::Horizon => ".horizon",
            Self::Departure => ".dismissed",
            Self::Dismissal => ".gone",
        }
    }
}

/// An object below [`SERVERS`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    pub server: String,
    pub time_ms: i64,
    pub kind: Kind,
    pub key: String,
}

impl Entry {
    pub fn new(server: &str, kind: Kind, time_ms: i64) -> Self {
        let key = format!("{SERVERS}/{server}/{}{}", stamp(time_ms), kind.suffix());
        Self { server: server.to_owned(), time_ms, kind, key }
    }

    pub fn parse(key: &str) -> Option<Self> {
        let [SERVERS, server, name] = key.split('/').collect::<Vec<_>>()[..] else { return None };
        let (kind, stamp) = Kind::ALL.into_iter().find_map(|kind| Some((kind, name.strip_suffix(kind.suffix())?)))?;
        Some(Self { server: server.to_owned(), time_ms: time_of_stamp(stamp)?, kind, key: key.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIME_MS: i64 = 1_798_989_279_042;

    #[test]
    fn keys_have_the_times_of_their_writers() {
        let key = |url: String| url.strip_prefix("s3://b/").unwrap().to_owned();
        assert_eq!(time_of_object(&key(new_file("s3://b", "x.parquet", TIME_MS))), Some(TIME_MS));
        assert_eq!(time_of_expiry(&format!("{EXPIRIES}/{}.json", stamp(TIME_MS))), Some(TIME_MS));
        let table = key(table_location("s3://b", ["app", "a/b", "..~é"]));
        assert_eq!(table, "tables/app/a~2Fb/~2E~2E~7E~C3~A9");
        assert_eq!(time_of_object(&format!("{table}/metadata/00003-{}.metadata.json", stamp(TIME_MS))), Some(TIME_MS));
        for entry in Kind::ALL.map(|kind| Entry::new("one", kind, TIME_MS)) {
            assert_eq!(Entry::parse(&entry.key), Some(entry));
        }
    }

    #[test]
    fn other_keys_have_no_time() {
        let nested = new_file("files", "x.parquet", TIME_MS);
        let foreign = "tables/a/b/c/metadata/00001-3f2b6d1e-9c4a-4b7e-8a55-0d1c2e3f4a5b.metadata.json";
        for key in [&nested, foreign, "files/2020/x", "files/x.parquet", "tables/a/b/c/metadata/version-hint.text"] {
            assert_eq!(time_of_object(key), None, "{key}");
        }
    }
}
