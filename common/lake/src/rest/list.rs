//! Lists the tables of a warehouse, across nested namespaces and result pages.

use serde::Deserialize;

use super::{Client, TableId};
use crate::error::{LakeError, Result};
use crate::percent;

/// A page of namespaces or of tables.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Page {
    namespaces: Vec<Vec<String>>,
    identifiers: Vec<TableId>,
    /// Lakekeeper adds this on request, with one value for each identifier.
    protection_status: Vec<bool>,
    /// This is missing, null or empty on the last page.
    next_page_token: Option<String>,
}

impl Client {
    pub(crate) async fn list_tables(&self) -> Result<Vec<TableId>> {
        let (base, mut tables) = (self.base_path().await?, Vec::new());
        for namespace in self.namespaces(&base).await? {
            let path = format!("{base}/namespaces/{}/tables?", percent::encode_namespace(&namespace));
            match self.all_pages(&path, "tables").await {
                // The namespace was dropped after it was listed.
                Err(LakeError::NotFound { .. }) => {}
                other => tables.extend(other?.identifiers),
            }
        }
        Ok(tables)
    }

    /// Returns true if the catalog says that it would refuse to drop a table.
    pub async fn is_protected(&self, table: &TableId) -> Result<bool> {
        let (base, namespace) = (self.base_path().await?, percent::encode_namespace(&table.namespace));
        let path = format!("{base}/namespaces/{namespace}/tables?returnProtectionStatus=true&");
        // A short page shows whether the catalog knows the parameter. A role may drop tables that it cannot list.
        let first: serde_json::Value = match self.get(format!("{path}pageSize=1"), "tables").await {
            Err(error) if error.is_unsupported() || matches!(error, LakeError::Forbidden { .. }) => return Ok(false),
            response => self.parse("tables", &response?)?,
        };
        if !first["protection-status"].is_array() {
            return Ok(false);
        }
        let (all, name) = (self.all_pages(&path, "tables").await?, table.name.to_lowercase());
        let mut tables = all.identifiers.iter().zip(all.protection_status);
        Ok(tables.any(|(listed, is_protected)| is_protected && listed.name.to_lowercase() == name))
    }

    async fn namespaces(&self, base: &str) -> Result<Vec<Vec<String>>> {
        let mut found: Vec<Vec<String>> = Vec::new();
        let mut parents: Vec<Vec<String>> = vec![Vec::new()];
        while let Some(parent) = parents.pop() {
            let path = match parent.is_empty() {
                true => format!("{base}/namespaces?"),
                false => format!("{base}/namespaces?parent={}&", percent::encode_namespace(&parent)),
            };
            let children = match self.all_pages(&path, "namespaces").await {
                // Catalogs without nested namespaces reject `parent`. Any other error may hide tables.
                Err(error)
                    if !parent.is_empty()
                        && (error.is_unsupported() || matches!(error, LakeError::NotFound { .. })) =>
                {
                    Vec::new()
                }
                other => other?.namespaces,
            };
            for namespace in children.into_iter().filter(|n| n.len() > parent.len() && n.starts_with(&parent)) {
                if !found.contains(&namespace) {
                    parents.push(namespace.clone());
                    found.push(namespace);
                }
            }
        }
        Ok(found)
    }

    /// Concatenates all pages of a listing. `path` ends with `?` or `&`.
    async fn all_pages(&self, path: &str, what: &str) -> Result<Page> {
        let (mut all, mut token) = (Page::default(), String::new());
        loop {
            let page: Page = self.parse(what, &self.get(format!("{path}pageSize=1000{token}"), what).await?)?;
            all.namespaces.extend(page.namespaces);
            all.identifiers.extend(page.identifiers);
            all.protection_status.extend(page.protection_status);
            match page.next_page_token.filter(|next| !next.is_empty()) {
                Some(next) => token = format!("&pageToken={}", percent::encode(&next)),
                None => return Ok(all),
            }
        }
    }
}
