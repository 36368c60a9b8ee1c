//! The `Upkeep` requests about offloaded files.

use std::sync::Arc;

use coldfront_core::offload::{BucketRequest, Rule};
use coldfront_lake::offload::{self, Placement, erased, layout::Kind, lists::Bucket};
use coldfront_lake::read::Reader;
use coldfront_lake::store::Stores;
use coldfront_lake::verify::lost;
use coldfront_lake::{LakeError, Result};
use iceberg::spec::TableMetadata;
use serde_json::{Value, json};

use crate::storage::TableIo;

pub async fn act(stores: &Arc<Stores>, url: &str, request: BucketRequest, metadata: &[String]) -> Result<Value> {
    let vanished = lost::vanished_files(stores, metadata).await;
    if !stores.lake.buckets.iter().any(|named| named == url) {
        return Err(LakeError::Refused(format!("this database has not named the bucket {url}")));
    }
    let bucket = Bucket { stores, url };
    Ok(match request {
        BucketRequest::Remains { server, used, tables } => {
            json!(erased::remains(&bucket, server.as_deref(), &used, &tables).await?)
        }
        BucketRequest::Probe => bucket.probe().await?.into(),
        BucketRequest::NewestList { server } => bucket.newest_list(&server).await?.into(),
        BucketRequest::WriteList { server, time_ms, database } => {
            let lost = Vec::from_iter(lost::objects_named(&bucket, &vanished).await?);
            json!(bucket.write_list(&server, time_ms, &lost, &database).await?)
        }
        BucketRequest::Needed { database } => {
            let mut list = bucket.needed_by_this_server(&[], &database).await?;
            list.names.extend(vanished);
            json!(list)
        }
        BucketRequest::Leave { server } => bucket.end(&server, Kind::Departure).await?.into(),
        BucketRequest::Dismiss { server } => bucket.end(&server, Kind::Dismissal).await?.into(),
    })
}

pub async fn placement(io: TableIo, metadata: &TableMetadata, rule: Option<&Rule>) -> Result<Value> {
    let stores = io.objects.stores.clone();
    let files = offload::current_files(&stores, &Reader::uncached(Arc::new(io)), metadata, rule).await?;
    let bytes = |counts: fn(&&Placement) -> bool| files.iter().filter(counts).map(|file| file.bytes).sum::<u64>();
    Ok(json!({
        "offloaded": bytes(|file| file.is_offloaded),
        "local": bytes(|file| !file.is_offloaded),
        "selected": bytes(|file| file.is_selected && !file.is_offloaded),
    }))
}
