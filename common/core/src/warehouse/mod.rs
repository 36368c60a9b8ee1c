//! The default warehouse, which is part of the cluster as a relation is: it lies in the data directory, and every
//! change of its files goes through the WAL. See `docs/internals/warehouse-log.md`.

pub mod record;
pub mod redo;
pub mod stub_file;
pub mod upgrade;

/// The default warehouse, relative to the data directory.
pub const DIRECTORY: &str = "coldfront/warehouse";
/// What every location in the default warehouse of any data directory contains.
pub const INFIX: &str = "/coldfront/warehouse/";
/// A file beside the default warehouse that has the old and the new name of each file that got the short layout.
pub const RENAME_LOG: &str = "renamed-files.tsv";

/// The path of a location, which clients write as `/path`, `file:/path` or `file:///path`. It is `None` for a location
/// in an object store.
pub fn local_path(location: &str) -> Option<&str> {
    let path = location.strip_prefix("file://").or_else(|| location.strip_prefix("file:")).unwrap_or(location);
    path.starts_with('/').then_some(path)
}

/// The part of a location below the directory `root`.
pub fn name_below<'a>(location: &'a str, root: &str) -> Option<&'a str> {
    local_path(location)?.strip_prefix(root)?.strip_prefix('/')
}

/// The part of a location below the default warehouse of some data directory, unless the warehouse `root` contains it.
///
/// The metadata that a standby receives names the directory of its primary, and that of a restored backup names the
/// directory of its original. Such a server has each file under the same name in its own warehouse.
pub fn name_elsewhere<'a>(location: &'a str, root: &str) -> Option<&'a str> {
    let is_elsewhere = root.starts_with('/') && name_below(location, root).is_none();
    let (_, name) = local_path(location).filter(|_| is_elsewhere)?.rsplit_once(INFIX)?;
    Some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOT: &str = "/standby/coldfront/warehouse";

    #[test]
    fn every_spelling_of_a_local_file_has_the_same_name() {
        for prefix in ["", "file:", "file://"] {
            assert_eq!(name_below(&format!("{prefix}{ROOT}/t/data/x"), ROOT), Some("t/data/x"));
        }
        assert_eq!(name_below("/standby/coldfront/warehouse2/t", ROOT), None);
    }

    #[test]
    fn only_files_of_other_default_warehouses_are_elsewhere() {
        assert_eq!(name_elsewhere("/primary/coldfront/warehouse/t/x", ROOT), Some("t/x"));
        assert_eq!(name_elsewhere("/primary/coldfront/warehouse/t/x", "/srv/lake"), Some("t/x"));
        for location in ["/standby/coldfront/warehouse/t/x", "/srv/lake/t/x", "s3://b/coldfront/warehouse/t/x"] {
            assert_eq!(name_elsewhere(location, ROOT), None, "{location}");
        }
        assert_eq!(name_elsewhere("/primary/coldfront/warehouse/t/x", "s3://b/lake"), None);
    }
}
