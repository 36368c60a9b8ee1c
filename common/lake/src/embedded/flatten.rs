//! Keeps partition directories out of the short layout.
//!
//! For raw SQL, DuckDB writes the files of a partitioned table to directories that are named after the partition values,
//! so their paths have no length limit. It is told to write below `pgsql_tmp`, which base backups skip, and the files
//! are moved to `data` when the statement ends.

use serde_json::Value;

use crate::embedded::Files;
use crate::embedded::layout::DATA_PATH;

const STAGING: &str = "pgsql_tmp";

/// Returns whether [`Files::with_staging_path`] added this table property, which other writers must not see.
pub fn is_staging_property(key: &str, value: &Value) -> bool {
    key == DATA_PATH && value.as_str().is_some_and(|path| path.ends_with(STAGING))
}

impl Files {
    /// Returns the content of a metadata file as DuckDB has to see it.
    pub fn with_staging_path(&self, content: Vec<u8>) -> Vec<u8> {
        // Only partition and sort fields have this key. Tables without it are not parsed.
        if !self.is_in_data_directory || !std::str::from_utf8(&content).is_ok_and(|text| text.contains("\"source-id\""))
        {
            return content;
        }
        let Ok(mut metadata) = serde_json::from_slice::<Value>(&content) else { return content };
        let mut specs = metadata["partition-specs"].as_array().into_iter().flatten();
        let is_partitioned =
            specs.any(|spec| spec["spec-id"] == metadata["default-spec-id"] && spec["fields"].get(0).is_some());
        let properties = &metadata["properties"];
        let is_short = properties[crate::embedded::layout::METADATA_PATH] == metadata["location"]
            && properties[DATA_PATH].is_null();
        let Some(location) = metadata["location"].as_str().filter(|_| is_short && is_partitioned) else {
            return content;
        };
        let staging = format!("{location}/{STAGING}");
        metadata["properties"][DATA_PATH] = staging.into();
        metadata.to_string().into_bytes()
    }

    /// Returns the path to which a file of the table at `location` has to be moved, if any.
    pub fn flat_path(&self, location: &str, path: &str) -> Option<String> {
        let name = path.strip_prefix(&format!("{location}/{STAGING}/"))?.rsplit('/').next()?;
        (self.is_in_data_directory && self.contains(path)).then(|| format!("{location}/data/{name}"))
    }
}
