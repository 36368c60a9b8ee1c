//! The settings of vector search.

use pgrx::{GucContext, GucFlags, GucRegistry, GucSetting};

static PROBE: GucSetting<bool> = GucSetting::<bool>::new(true);
static NPROBE: GucSetting<i32> = GucSetting::<i32>::new(0);

pub fn may_probe() -> bool {
    PROBE.get()
}

/// Returns the number of probes that overrides the column's.
pub fn probes() -> Option<u32> {
    Some(NPROBE.get().unsigned_abs()).filter(|probes| *probes > 0)
}

pub(super) fn init() {
    GucRegistry::define_bool_guc(
        c"coldfront.vector_probe",
        c"Lets a vector search use a trained index.",
        c"If this is off, every search of cold rows is exact.",
        &PROBE,
        GucContext::Userset,
        GucFlags::default(),
    );
    GucRegistry::define_int_guc(
        c"coldfront.vector_nprobe",
        c"Sets the smallest number of clusters that a vector search reads.",
        c"0 selects the column's \"nprobe\" in coldfront.vector_config.",
        &NPROBE,
        0,
        i32::MAX,
        GucContext::Userset,
        GucFlags::default(),
    );
}
