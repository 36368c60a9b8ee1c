//! Writes one file. It appears only when it is complete, so a failure leaves an existing file as it was.

use std::io::{self, Write};
use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_array::cast::AsArray;
use arrow_schema::SchemaRef;
use coldfront_core::files::{Compression, Content};
use coldfront_core::frame::Failure;
use coldfront_core::sqlstate;
use coldfront_lake::io::ObjectIo;
use coldfront_lake::parquet::adapt;
use coldfront_lake::parquet::writer::{ROW_GROUP_BYTES, ROW_GROUP_ROWS};
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_writer::ArrowWriterOptions;
use parquet::basic::Compression as Codec;
use parquet::file::properties::WriterProperties;
use serde_json::{Value, json};

use super::store::FileStore;
use crate::error::{canceled, failure};
use crate::request::IsCanceled;

/// `next` returns `None` only if the client has sent all rows.
pub fn run(
    store: &FileStore,
    url: &str,
    (content, compression): (&Content, Compression),
    next: &mut dyn FnMut() -> Result<Option<RecordBatch>, Failure>,
    is_canceled: IsCanceled<'_>,
) -> Result<(), Failure> {
    let failed = |cause: Cause| failure(sqlstate::IO_ERROR, format!("could not write file \"{url}\": {cause}"));
    let mut encoder = Encoder::new(content, compression).map_err(failed)?;
    let mut upload = store.wait(is_canceled, store.stores().upload(url))?;
    let written = (|| {
        while let Some(batch) = next()? {
            let bytes = encoder.add(&batch).map_err(failed)?;
            store.wait(is_canceled, upload.write(bytes.into()))?;
        }
        store.wait(is_canceled, upload.write(encoder.finish().map_err(failed)?.into()))?;
        if is_canceled() { Err(canceled()) } else { Ok(()) }
    })();
    if written.is_err() {
        // The store's lifecycle rules must remove the parts if this fails too.
        let _ = store.wait(&|| false, upload.abort());
        return written;
    }
    store.wait(is_canceled, upload.finish())
}

type Cause = Box<dyn std::error::Error>;

/// Each encoder writes to a buffer, from which the finished bytes are taken.
enum Encoder {
    Plain,
    Gzip(Box<flate2::write::GzEncoder<Vec<u8>>>),
    Zstd(zstd::Encoder<'static, Vec<u8>>),
    Parquet(Box<ArrowWriter<Vec<u8>>>, SchemaRef),
}

impl Encoder {
    fn new(content: &Content, compression: Compression) -> Result<Self, Cause> {
        let Content::Parquet(columns) = content else {
            return Ok(match compression {
                Compression::None | Compression::Snappy => Self::Plain,
                Compression::Gzip => {
                    Self::Gzip(Box::new(flate2::write::GzEncoder::new(Vec::new(), Default::default())))
                }
                Compression::Zstd => Self::Zstd(zstd::Encoder::new(Vec::new(), 0)?),
            });
        };
        let codec = match compression {
            Compression::None => Codec::UNCOMPRESSED,
            Compression::Snappy => Codec::SNAPPY,
            Compression::Gzip => Codec::GZIP(Default::default()),
            Compression::Zstd => Codec::ZSTD(Default::default()),
        };
        let properties =
            WriterProperties::builder().set_compression(codec).set_max_row_group_row_count(Some(ROW_GROUP_ROWS));
        let options = ArrowWriterOptions::new().with_properties(properties.build()).with_skip_arrow_metadata(true);
        let schema = schema(columns)?;
        Ok(Self::Parquet(
            Box::new(ArrowWriter::try_new_with_options(Vec::new(), Arc::clone(&schema), options)?),
            schema,
        ))
    }

    fn add(&mut self, batch: &RecordBatch) -> Result<Vec<u8>, Cause> {
        let bytes = || batch.column(0).as_binary::<i32>().value_data();
        Ok(std::mem::take(match self {
            Self::Plain => return Ok(bytes().to_vec()),
            Self::Gzip(encoder) => encoder.write_all(bytes()).map(|()| encoder.get_mut())?,
            Self::Zstd(encoder) => encoder.write_all(bytes()).map(|()| encoder.get_mut())?,
            Self::Parquet(writer, schema) => {
                let given = batch.columns().iter().zip(batch.schema_ref().fields());
                let convert = |((array, from), to): ((_, &Arc<_>), &Arc<_>)| adapt::array(array, from, to, "the rows");
                let columns = given.zip(schema.fields()).map(convert).collect::<Result<_, _>>()?;
                writer.write(&RecordBatch::try_new(Arc::clone(schema), columns)?)?;
                if writer.memory_size() >= ROW_GROUP_BYTES {
                    writer.flush()?;
                }
                writer.inner_mut()
            }
        }))
    }

    fn finish(self) -> Result<Vec<u8>, Cause> {
        match self {
            Self::Plain => Ok(Vec::new()),
            Self::Gzip(encoder) => encoder.finish(),
            Self::Zstd(encoder) => encoder.finish(),
            Self::Parquet(writer, _) => writer.into_inner().map_err(io::Error::other),
        }
        .map_err(Cause::from)
    }
}

/// The columns get the types that they would have in the data files of an Iceberg table.
fn schema(columns: &[(String, Value)]) -> Result<SchemaRef, Cause> {
    let fields = columns.iter().map(|(name, ty)| json!({"id": 0, "name": name, "required": false, "type": ty}));
    let mut schema = json!({"type": "struct", "schema-id": 0, "fields": fields.collect::<Vec<_>>()});
    number_fields(&mut schema, &mut 0);
    Ok(adapt::arrow_schema(&serde_json::from_value(schema)?)?)
}

fn number_fields(value: &mut Value, last: &mut i32) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| number_fields(item, last)),
        Value::Object(members) => {
            for (name, member) in members {
                if name == "id" || name == "element-id" {
                    *last += 1;
                    *member = (*last).into();
                }
                number_fields(member, last);
            }
        }
        _ => {}
    }
}
