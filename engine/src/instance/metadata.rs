//! Loads the metadata of tables for scans. It is parsed again only when it has changed.

use std::sync::Arc;

use bytes::Bytes;
use coldfront_core::checksum::seal;
use coldfront_core::frame::{Description, Failure, Source};
use coldfront_core::ident::TableRef;
use coldfront_core::sqlstate;
use coldfront_lake::LakeError;
use coldfront_lake::catalog::TableId;
use coldfront_lake::io::ObjectIo;
use coldfront_lake::metadata::{FullSchema, columns, conversions, unknown};
use coldfront_lake::store::object_url;
use iceberg::spec::{NestedFieldRef, TableMetadata};
use serde_json::{Value, json};

use super::catalog_table::{CatalogTable, combine, current_snapshot, with_columns_of};
use super::{Instance, no_catalog, view};
use crate::catalog::client::{self, Head};
use crate::catalog::{LakeCatalog, embedded};
use crate::error::{self, failure};
use crate::findings;
use crate::storage::{self, TableIo};

/// Parsed metadata takes about this many times the memory of its JSON.
const PARSED_FACTOR: usize = 3;

/// The last response of a REST catalog for a table, and its parsed form.
pub type KnownHead = (Head, Arc<CatalogTable>);

impl Instance {
    /// Returns the metadata of a table in the state that the client sees.
    pub fn table_metadata(
        &self,
        table: &TableRef,
        source: Option<&Source>,
        is_canceled: &dyn Fn() -> bool,
    ) -> Result<Arc<TableMetadata>, Failure> {
        let lake = self.require_catalog()?;
        let metadata = match (lake.embedded(), source) {
            (Some(catalog), Some(Source::File(location))) => {
                self.metadata_file(catalog, location, unknown::parse, is_canceled)?
            }
            (Some(catalog), Some(Source::Earlier { seen, newest })) => {
                self.with_newest_columns(catalog, table, [seen, newest], is_canceled)?
            }
            (Some(_), _) => return Err(error::no_table(table)),
            (None, _) => self.rest_table(table, source, false, is_canceled)?.loaded(lake.catalog())?.metadata.clone(),
        };
        // A table of format version 1 may have no UUID.
        if !metadata.uuid().is_nil() {
            self.refuse_other(table, &metadata.uuid().to_string())?;
        }
        Ok(metadata)
    }

    /// Returns the state of an earlier metadata file. If the columns have changed since, it gets the newest ones. Files
    /// are read by field ID, so each value then appears under the current name of its column.
    fn with_newest_columns(
        &self,
        catalog: &embedded::Catalog,
        table: &TableRef,
        locations: [&str; 2],
        is_canceled: &dyn Fn() -> bool,
    ) -> Result<Arc<TableMetadata>, Failure> {
        let [seen, newest] = locations.map(|file| self.metadata_file(catalog, file, unknown::parse, is_canceled));
        let (seen, newest) = (seen?, newest?);
        if seen.uuid() != newest.uuid() || seen.full_schema() == newest.full_schema() {
            return Ok(seen);
        }
        // Only this state can be the base of a commit.
        if seen.current_snapshot() == newest.current_snapshot() {
            return Ok(newest);
        }
        let key = self.objects.key.child(format!("{locations:?}"));
        if let Some(combined) = self.objects.cache.parsed(key) {
            return Ok(combined);
        }
        let [seen, newest] = locations
            .map(|file| self.metadata_file::<Value>(catalog, file, |it| serde_json::from_slice(it), is_canceled));
        let (seen, newest) = (seen?, newest?);
        let text = combine(with_columns_of(&seen, Value::clone(&newest)), &seen, current_snapshot(&seen)).to_string();
        let combined = unknown::parse(text.as_bytes()).map_err(|cause| error::malformed(table, cause))?;
        Ok(self.objects.cache.add_parsed(key, combined, PARSED_FACTOR * text.len()))
    }

    /// Describes a table in the state that the client sees, regardless of `coldfront.head_refresh_ms`.
    pub fn describe(
        &self,
        table: &TableRef,
        source: Option<&Source>,
        is_canceled: &dyn Fn() -> bool,
    ) -> Result<Description, Failure> {
        if self.lake.is_embedded() {
            return Ok(description(&*self.table_metadata(table, source, is_canceled)?));
        }
        let found = self.rest_table(table, source, true, is_canceled)?;
        let described = match found.loaded(self.require_catalog()?.catalog()) {
            Ok(loaded) => description(&loaded.metadata),
            // A table that the engine cannot parse can still be released or dropped.
            Err(_) => found.outline.description(),
        };
        described.uuid.iter().try_for_each(|uuid| self.refuse_other(table, uuid))?;
        Ok(described)
    }

    /// Returns the lake's catalog, or an error if none is configured.
    pub fn require_catalog(&self) -> Result<&LakeCatalog, Failure> {
        self.catalog.as_deref().map_err(no_catalog)
    }

    /// Fails if the client expects a table with a different UUID.
    pub fn refuse_other(&self, table: &TableRef, uuid: &str) -> Result<(), Failure> {
        self.require_catalog()?.refuse_other(table, uuid).map_err(|cause| error::from_catalog(&cause))
    }

    pub(super) fn rest_table(
        &self,
        table: &TableRef,
        source: Option<&Source>,
        is_fresh: bool,
        is_canceled: &dyn Fn() -> bool,
    ) -> Result<Arc<CatalogTable>, Failure> {
        match source {
            Some(Source::View(view)) => view::resolve(self, table, view, is_fresh, is_canceled),
            _ => self.catalog_table(table, is_fresh, is_canceled),
        }
    }

    /// Reads a metadata file of the embedded lake, which never changes, as any type.
    pub(super) fn metadata_file<T: Send + Sync + 'static>(
        &self,
        catalog: &embedded::Catalog,
        location: &str,
        parse: fn(&[u8]) -> serde_json::Result<T>,
        is_canceled: &dyn Fn() -> bool,
    ) -> Result<Arc<T>, Failure> {
        let objects = &self.objects;
        let key = objects.key.child(format!("{} {location}", std::any::type_name::<T>()));
        if let Some(parsed) = objects.cache.parsed(key) {
            return Ok(parsed);
        }
        let io = TableIo { objects: objects.clone(), key, counters: Arc::default() };
        let stored = match !storage::is_local(location) && catalog.files.contains(location) {
            true => objects.wait(is_canceled, io.get(location))?,
            false => Bytes::new(),
        };
        // The catalog reads what is not plain JSON in an object store.
        let text = match stored.starts_with(b"{") {
            true => stored,
            false => {
                let own = object_url::resolve(&self.lake, location);
                let read = catalog.files.read_unverified(&own).inspect_err(|_| findings::suspect(&own));
                read.map_err(|cause| error::from_embedded(&cause.into()))?.into()
            }
        };
        seal::verify(location, &text).map_err(|damage| objects.failure(&damage.into()))?;
        let parsed = parse(&text).map_err(|cause| {
            io.object(location).evict(text.len() as u64);
            findings::suspect(&object_url::resolve(&self.lake, location));
            failure(sqlstate::IO_ERROR, format!("could not parse metadata file {location}: {cause}"))
        })?;
        Ok(objects.cache.add_parsed(key, parsed, PARSED_FACTOR * text.len()))
    }

    /// Returns the UUID in a metadata file of the embedded lake, if the file can be read.
    pub fn embedded_uuid(&self, location: &str, is_canceled: &dyn Fn() -> bool) -> Option<String> {
        let metadata = self.metadata_file(self.catalog()?.embedded()?, location, unknown::parse, is_canceled).ok()?;
        Some(metadata.uuid().to_string())
    }

    pub fn known_head(&self, table: &TableRef) -> Option<Arc<KnownHead>> {
        self.catalog().filter(|lake| lake.caches_heads())?;
        self.objects.cache.parsed(self.objects.key.child(table.to_string()))
    }

    /// Whether a read would use this response now, without asking the catalog.
    pub fn is_cached_head(&self, (head, table): &KnownHead) -> bool {
        self.catalog().is_some_and(|lake| client::is_cached(lake, &table.id(), head))
    }

    /// Returns a table as the REST catalog has it. `is_fresh` bypasses `coldfront.head_refresh_ms`.
    pub fn catalog_table(
        &self,
        table: &TableRef,
        is_fresh: bool,
        is_canceled: &dyn Fn() -> bool,
    ) -> Result<Arc<CatalogTable>, Failure> {
        let lake = self.require_catalog()?;
        let (cache, id) = (&self.objects.cache, TableId::new(&table.namespace, &table.name));
        let key = self.objects.key.child(table.to_string());
        let known = cache.parsed::<KnownHead>(key);
        let load = async { Ok(client::head(lake, &id, known.as_deref().map(|(head, _)| head), is_fresh).await) };
        let head = match self.objects.wait(is_canceled, load)? {
            Ok(head) => head,
            // A missing warehouse shows only when something is looked up in it.
            Err(LakeError::NotFound { said, .. }) => match client::check_warehouse(lake) {
                Err(cause @ (LakeError::NotFound { .. } | LakeError::NoWarehouse { .. })) => {
                    return Err(error::no_warehouse(&cause));
                }
                _ => return Err(error::table_not_shown(table, &said)),
            },
            Err(cause) => return Err(error::from_catalog(&cause)),
        };
        if let Some((_, metadata)) = known.as_deref().filter(|(known, _)| known.response == head.response) {
            return Ok(metadata.clone());
        }
        let metadata = Arc::new(CatalogTable::parse(table, head.response.clone())?);
        let bytes = (1 + 2 * PARSED_FACTOR) * head.response.len();
        cache.add_parsed(key, (head, metadata.clone()), bytes);
        Ok(metadata)
    }
}

pub fn description(metadata: &TableMetadata) -> Description {
    let omitted = unknown::columns(metadata).into_iter().map(|(name, kind)| json!({"name": name, "type": kind}));
    let convertible = |field: &NestedFieldRef| {
        Some((columns::name_of(field).to_owned(), conversions::convertible_type(metadata, field)?))
    };
    Description {
        convertible: metadata.full_schema().as_struct().fields().iter().filter_map(convertible).collect(),
        represented: conversions::stand_ins(metadata).iter().map(|(field, _)| field.id).collect(),
        updated_ms: metadata.last_updated_ms(),
        uuid: (!metadata.uuid().is_nil()).then(|| metadata.uuid().to_string()),
        location: metadata.location().to_owned(),
        format_version: metadata.format_version() as u32,
        columns: metadata
            .full_schema()
            .as_struct()
            .fields()
            .iter()
            .map(|field| json!(**field))
            .chain(omitted)
            .collect(),
        properties: metadata.properties().clone(),
    }
}
