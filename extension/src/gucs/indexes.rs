//! The settings of the indexes of cold rows.

use pgrx::{GucContext, GucFlags, GucRegistry, GucSetting};

static COLD_INDEXES: GucSetting<bool> = GucSetting::<bool>::new(true);
static LAKE_SUMMARIES: GucSetting<bool> = GucSetting::<bool>::new(true);
static SIZE_MB: GucSetting<i32> = GucSetting::<i32>::new(-1);

/// Whether scans may use indexes. Key checks use them as long as they have space.
pub fn serve_scans() -> bool {
    COLD_INDEXES.get() && have_space()
}

pub fn trust_summaries() -> bool {
    LAKE_SUMMARIES.get()
}

pub fn have_space() -> bool {
    SIZE_MB.get() != 0
}

pub fn size_mb() -> Option<u64> {
    SIZE_MB.get().try_into().ok()
}

pub(super) fn init() {
    GucRegistry::define_bool_guc(
        c"coldfront.cold_indexes",
        c"Enables the planner's use of indexes for cold rows.",
        c"",
        &COLD_INDEXES,
        GucContext::Userset,
        GucFlags::EXPLAIN,
    );
    GucRegistry::define_bool_guc(
        c"coldfront.lake_summaries",
        c"Lets statements and key checks skip cold rows by the greatest values that PostgreSQL has recorded.",
        c"Turn this off if other programs add rows to tiered tables through a REST catalog.",
        &LAKE_SUMMARIES,
        GucContext::Userset,
        GucFlags::EXPLAIN,
    );
    GucRegistry::define_int_guc(
        c"coldfront.index_size_mb",
        c"Sets the disk space for the indexes and the copies of cold rows.",
        c"-1 means a tenth of the file system, but at most half of its free space. 0 disables these indexes.",
        &SIZE_MB,
        -1,
        i32::MAX,
        GucContext::Sighup,
        GucFlags::UNIT_MB,
    );
}
