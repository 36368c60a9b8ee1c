//! The address of the REST catalog, which has two names: `catalog_url` and the earlier `lakekeeper_endpoint`.
//!
//! PostgreSQL has no aliases for the settings of an extension, so these are two settings that show the same value. If one
//! name always won, `ALTER DATABASE … SET` with the other name could not override `postgresql.conf`, and the database
//! would silently use the wrong catalog. The name that was set in the more specific place therefore wins.

use std::ffi::{CStr, CString, c_char};

use pgrx::{GucContext, GucFlags, GucRegistry, GucSetting, pg_guard, pg_sys};

use super::{checks, values::text};
use crate::pg::node;

const NAME: &CStr = c"coldfront.catalog_url";
const EARLIER_NAME: &CStr = c"coldfront.lakekeeper_endpoint";

static URL: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static EARLIER_URL: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);

/// Base URL of the Iceberg REST catalog without `/v1`, or empty for the embedded catalog.
pub fn catalog_url() -> String {
    let (url, earlier) = (text(&URL), text(&EARLIER_URL));
    // Comparing two empty strings is slow on some processors, because their pointers are dangling.
    if (url.is_empty() && earlier.is_empty()) || url == earlier {
        return url;
    }
    match source(NAME).cmp(&source(EARLIER_NAME)) {
        std::cmp::Ordering::Greater => url,
        std::cmp::Ordering::Equal if earlier.is_empty() => url,
        _ => earlier,
    }
}

/// Returns where a setting got its value. A more specific place has a greater number.
fn source(name: &CStr) -> Option<pg_sys::GucSource::Type> {
    // SAFETY: the name is a C string, and the result is null or a record that lives as long as the process.
    unsafe { pg_sys::find_option(name.as_ptr(), false, true, 0).as_ref().map(|setting| setting.source) }
}

#[pg_guard]
unsafe extern "C-unwind" fn show() -> *const c_char {
    // The server copies the result before the current memory context is reset.
    node::c_string(&catalog_url())
}

pub(super) fn init() {
    let define = |name, short, long, setting, check: pg_sys::GucStringCheckHook| {
        let (context, flags) = (GucContext::Suset, GucFlags::SUPERUSER_ONLY);
        // SAFETY: the hooks may be called at any time.
        unsafe {
            GucRegistry::define_string_guc_with_hooks(
                name,
                short,
                long,
                setting,
                context,
                flags,
                check,
                None,
                Some(show),
            );
        }
    };
    define(
        NAME,
        c"Sets the base URL of an Iceberg REST catalog, without \"/v1\".",
        c"Empty selects the embedded catalog.",
        &URL,
        Some(checks::hook::<checks::CatalogUrl>),
    );
    define(
        EARLIER_NAME,
        c"Is another name for coldfront.catalog_url.",
        c"If both are set, the one in the more specific place applies, such as that of a database before that of the \
          server. If both are set in the same place, this one applies unless it is empty.",
        &EARLIER_URL,
        Some(checks::hook::<checks::LakekeeperEndpoint>),
    );
}
