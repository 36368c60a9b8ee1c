//! A worker of an export, which writes the pieces that it reads as data files.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use coldfront_lake::metadata::NewFile;
use coldfront_lake::write::{Options, TableWriter};

use super::Export;
use super::rows::{self, Read};
use crate::error::{Error, Result};

/// Writes pieces until none is left, and returns the files. After a failure, it deletes them.
pub async fn write_pieces(export: &Arc<Export>) -> Result<Vec<NewFile>> {
    let metadata = Arc::clone(&export.cold.head.metadata);
    let cluster_by = metadata.current_schema().field_id_by_name(&export.cold.key_column);
    let options = Options { cluster_by, archival: true, ..Options::default() };
    let mut writer = TableWriter::new(Arc::clone(export.cold.reader.io()), metadata, options)?;
    match copy(export, &mut writer).await {
        Ok(()) => Ok(writer.finish().await?),
        Err(error) => {
            writer.abort().await;
            Err(error)
        }
    }
}

async fn copy(export: &Arc<Export>, writer: &mut TableWriter) -> Result<()> {
    let mut pieces = rows::pieces(export);
    loop {
        match pieces.next().await? {
            Read::Batch(rows) => writer.write(&rows).await?,
            Read::EndOfPiece => writer.flush().await?,
            Read::End => return Ok(()),
        }
        if export.stop.load(Relaxed) {
            return Err(Error::Stopped);
        }
    }
}
