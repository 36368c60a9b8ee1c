//! The checksums of a table's files. Each file carries its own, where other engines ignore them.
//!
//! They need no library for Parquet, Avro or Iceberg, so that a backend can verify a file before it writes it to the
//! WAL. A checksum is bound to the name of its file. That distinguishes a damaged file from one that another program
//! has derived from it, and a good copy from some other intact file.

pub mod file;
pub mod mark;
pub mod parquet;
pub mod seal;

/// How the name of a [stub file](crate::warehouse::stub_file) ends.
pub const STUB_SUFFIX: &str = ".stub";

const MISMATCH: &str = "checksum mismatch";
const AVRO_MAGIC: &[u8] = b"Obj\x01";
const GZIP_MAGIC: &[u8] = &[0x1f, 0x8b];
/// Iceberg's stream encryption, which can wrap a file of any format.
const ENCRYPTED_MAGIC: &[u8] = b"AGS1";

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("file {url} is damaged: {cause}")]
pub struct Damage {
    pub url: String,
    pub cause: String,
}

impl Damage {
    fn new(url: &str, cause: impl Into<String>) -> Self {
        Self { url: url.to_owned(), cause: cause.into() }
    }

    /// Whether a checksum has revealed the damage, so that the file is known to have one.
    pub fn is_mismatch(&self) -> bool {
        self.cause.starts_with(MISMATCH)
    }
}

/// What is known about a file in which no damage was found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Proof {
    /// The file has no checksum, because an earlier release or another program wrote it.
    Absent,
    /// The file is intact, and was written under the name that it has.
    Intact,
    /// The file is intact, and has been renamed.
    OtherName,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Format {
    Parquet,
    Avro,
    Metadata,
    Stub,
    Other,
}

impl Format {
    fn of(url: &str) -> Self {
        let suffixes = [
            (".parquet", Self::Parquet),
            (".avro", Self::Avro),
            (".metadata.json", Self::Metadata),
            (STUB_SUFFIX, Self::Stub),
        ];
        suffixes.into_iter().find(|(suffix, _)| url.ends_with(suffix)).map_or(Self::Other, |(_, format)| format)
    }
}

/// Verifies a file that is entirely in memory. Without a checksum, it must at least look like what its name says,
/// because the checksum may have been destroyed along with the beginning or the end of the file.
pub fn verify(url: &str, file: &[u8]) -> Result<Proof, Damage> {
    let format = Format::of(url);
    let proof = match format {
        Format::Parquet => parquet::verify_file(url, file)?,
        Format::Avro | Format::Metadata => seal::verify(url, file)?,
        Format::Stub if seal::verify(url, file)? == Proof::Intact => Proof::Intact,
        Format::Stub => return Err(Damage::new(url, MISMATCH)),
        Format::Other => Proof::Absent,
    };
    if proof != Proof::Absent || file.starts_with(ENCRYPTED_MAGIC) {
        return Ok(proof);
    }
    let is_json = || serde_json::from_slice::<serde::de::IgnoredAny>(file).is_ok();
    match format {
        Format::Parquet => parquet::require_magic(url, file).map(|()| proof),
        Format::Avro if !file.starts_with(AVRO_MAGIC) => Err(Damage::new(url, "it is not an Avro file")),
        Format::Metadata if !file.starts_with(GZIP_MAGIC) && !is_json() => {
            Err(Damage::new(url, "it is not valid JSON"))
        }
        _ => Ok(proof),
    }
}

/// Judges an intact file that was written under another name than that of `url`.
///
/// ColdFront puts a UUID into the name of each new file, and never gives such a name to an existing one. If the name has one,
/// the content of some other file has therefore replaced the right one, as after a mistaken restore. The short layout and
/// other programs rename files, but choose other names.
fn renamed(url: &str) -> Result<Proof, Damage> {
    const UUID_SHAPE: &[u8] = b"00000000-0000-0000-0000-000000000000";
    let is_uuid = |text: &[u8]| {
        let fits = |(byte, shape): (&u8, &u8)| if *shape == b'-' { byte == shape } else { byte.is_ascii_hexdigit() };
        text.iter().zip(UUID_SHAPE).all(fits)
    };
    let mut uuids = name(url).as_bytes().windows(UUID_SHAPE.len()).map(is_uuid);
    let is_own_name = match Format::of(url) {
        Format::Parquet => uuids.next() == Some(true),
        Format::Avro | Format::Metadata => uuids.any(|is_uuid| is_uuid) && !url.ends_with(".gz.metadata.json"),
        Format::Stub => true,
        Format::Other => false,
    };
    match is_own_name {
        true => Err(Damage::new(url, format!("{MISMATCH}, because it has the content of another file"))),
        false => Ok(Proof::OtherName),
    }
}

/// Returns the name of a file without its directory.
pub fn name(url: &str) -> &str {
    url.rsplit('/').next().unwrap_or(url)
}
