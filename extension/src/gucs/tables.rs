//! The settings of new tables and of COPY.

use pgrx::{GucContext, GucFlags, GucRegistry, GucSetting};

static REAL_TABLES: GucSetting<bool> = GucSetting::<bool>::new(true);
static UNCHECKED_KEYS: GucSetting<bool> = GucSetting::<bool>::new(false);
static COPY_FILES: GucSetting<bool> = GucSetting::<bool>::new(true);

pub fn copies_files() -> bool {
    COPY_FILES.get()
}

pub fn creates_real_tables() -> bool {
    REAL_TABLES.get()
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
        c"coldfront.real_tables",
        c"Makes USING iceberg create a table instead of a view.",
        c"Such a table can have keys, triggers and row security.",
        &REAL_TABLES,
        GucContext::Userset,
        GucFlags::default(),
    );
    GucRegistry::define_bool_guc(
        c"coldfront.unchecked_keys",
        c"Allows primary keys and unique constraints in CREATE TABLE ... USING iceberg.",
        c"Uniqueness is not enforced.",
        &UNCHECKED_KEYS,
        GucContext::Userset,
        GucFlags::default(),
    );
}
