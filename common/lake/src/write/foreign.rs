//! Gives checksums to the data files and manifests that DuckDB has written, before they become part of a table.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;

use coldfront_core::warehouse;
use iceberg::spec::TableMetadata;
use parquet::file::metadata::ParquetMetaData;
use uuid::Uuid;

use crate::error::{LakeError, Result};
use crate::io::{ObjectIo, Upload};
use crate::manifest::container::Container;
use crate::manifest::field;
use crate::metadata::NewFile;
use crate::parquet::checksum;
use crate::parquet::data_file::{self, Partition};
use crate::parquet::source::Source;
use crate::parquet::writer::Written;

/// The location and the size of a file with its checksums.
#[derive(Clone)]
pub struct Stored {
    pub url: String,
    pub bytes: u64,
}

/// The files that have got checksums, by the paths that DuckDB gave them.
pub type Replacements = HashMap<String, Stored>;

pub struct DataFile {
    pub stored: Stored,
    footer: Arc<ParquetMetaData>,
}

impl DataFile {
    /// Adds checksums to a Parquet file. A local file is changed in place. Some stores let no object be overwritten, so
    /// an object is copied to a new name, for which `create` starts the upload. The caller removes the original.
    pub async fn with_checksums(
        io: &Arc<dyn ObjectIo>,
        url: &str,
        bytes: u64,
        create: impl FnOnce(&str) -> Result<Box<dyn Upload>>,
    ) -> Result<Self> {
        let footer = Arc::clone(Source::open_footer(io, url, bytes).await?.metadata());
        let has_entries = footer.file_metadata().key_value_metadata().is_some_and(|entries| !entries.is_empty());
        let stored = match warehouse::local_path(url) {
            _ if has_entries => Stored { url: url.to_owned(), bytes },
            Some(path) => {
                let (path, name) = (PathBuf::from(path), url.to_owned());
                let added = tokio::task::spawn_blocking(move || checksum::add_to_file(&path, &name)).await;
                let failed = |source| LakeError::Upload { what: url.to_owned(), source };
                Stored { url: url.to_owned(), bytes: added.map_err(LakeError::Task)?.map_err(failed)? }
            }
            None => {
                let directory = url.rsplit_once('/').map_or(url, |(directory, _)| directory);
                let copy = format!("{directory}/{}.parquet", Uuid::new_v4());
                let bytes = checksum::add_to_copy(&**io, url, bytes, &mut *create(&copy)?, &copy).await?;
                Stored { url: copy, bytes }
            }
        };
        Ok(Self { stored, footer })
    }

    /// Returns a valid entry for the file. The statistics in DuckDB's entry `new` are replaced with those of the footer.
    pub fn describe(self, metadata: &TableMetadata, new: &NewFile) -> Result<NewFile> {
        let NewFile { ref file, spec_id } = *new;
        let Stored { url, bytes } = self.stored;
        let written = Written { url, metadata: self.footer, bytes, nan_counts: file.nan_value_counts().clone() };
        let partition = Partition { spec_id, values: file.partition().clone() };
        let mut entry = data_file::builder(&written, &partition, metadata);
        entry
            .content(file.content_type())
            .equality_ids(file.equality_ids())
            .referenced_data_file(file.referenced_data_file());
        Ok(NewFile { file: data_file::build(&entry)?, spec_id })
    }
}

/// Returns a manifest or a manifest list with a checksum, and with the present locations and sizes of its files.
pub fn manifest_with_checksum(url: &str, content: &[u8], replacements: &Replacements) -> Result<Vec<u8>> {
    let invalid = || LakeError::damaged(url, "its records cannot be decoded");
    let mut container = Container::parse(content).ok_or_else(invalid)?;
    let references = [
        (field::FILE_PATH, Some(field::FILE_SIZE)),
        (field::MANIFEST_PATH, Some(field::MANIFEST_LENGTH)),
        (field::REFERENCED_DATA_FILE, None),
    ];
    for record in &mut container.records {
        for (path, size) in references {
            let Some(stored) = record.text(path).and_then(|old| replacements.get(&old)) else { continue };
            record.set_text(path, &stored.url);
            if let Some(size) = size {
                record.set_long(size, stored.bytes as i64);
            }
        }
    }
    container.encode(url).ok_or_else(invalid)
}
