//! The settings of new tables, new columns and COPY.

use pgrx::{GucContext, GucFlags, GucRegistry, GucSetting, PostgresGucEnum};

static UNCHECKED_KEYS: GucSetting<bool> = GucSetting::<bool>::new(false);
static COPY_FILES: GucSetting<bool> = GucSetting::<bool>::new(true);
static DEFER_DEFAULTS: GucSetting<bool> = GucSetting::<bool>::new(false);
/// Only SQL functions read this setting.
static PARTITIONED_WRITE_PATH: GucSetting<WritePath> = GucSetting::<WritePath>::new(WritePath::Wal);

#[derive(Clone, Copy, PostgresGucEnum)]
enum WritePath {
    #[name = c"wal"]
    Wal,
    #[name = c"lake"]
    Lake,
}

pub fn defers_defaults() -> bool {
    DEFER_DEFAULTS.get()
}

pub fn copies_files() -> bool {
    COPY_FILES.get()
}

pub fn unchecked_keys() -> bool {
    UNCHECKED_KEYS.get()
}

pub(super) fn init() {
    GucRegistry::define_bool_guc(
        c"coldfront.copy_files",
        c"Lets COPY read and write Parquet, JSON Lines and URLs.",
        c"Turn it off to leave such statements to another extension.",
        &COPY_FILES,
        GucContext::Userset,
        GucFlags::default(),
    );
    GucRegistry::define_bool_guc(
        c"coldfront.defer_defaults",
        c"Lets ALTER TABLE leave a default or a new type to the compactor even in a small table that other engines read.",
        c"They see the change once all data files have it. A default is then deferred in an adopted table too, \
          and a virtual generated column is not stored.",
        &DEFER_DEFAULTS,
        GucContext::Userset,
        GucFlags::default(),
    );
    GucRegistry::define_enum_guc(
        c"coldfront.partitioned_write_path",
        c"Sets the write path that a table gets when it is tiered by partitions.",
        c"With \"lake\", one transaction at a time can change cold rows, and other engines see its changes at \
          COMMIT. In a mesh, the path is always \"lake\".",
        &PARTITIONED_WRITE_PATH,
        GucContext::Userset,
        GucFlags::default(),
    );
    GucRegistry::define_bool_guc(
        c"coldfront.unchecked_keys",
        c"Makes new primary keys and unique constraints of Iceberg tables unchecked.",
        c"Such keys are not enforced, so the table accepts duplicates.",
        &UNCHECKED_KEYS,
        GucContext::Userset,
        GucFlags::default(),
    );
}
