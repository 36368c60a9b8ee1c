//! Converts the values of settings for their accessors.

use std::ffi::CString;

use pgrx::GucSetting;

pub(super) fn text(setting: &'static GucSetting<Option<CString>>) -> String {
    setting.get().map(|value| value.to_string_lossy().into_owned()).unwrap_or_default()
}

pub(super) fn positive(value: i32) -> Option<i32> {
    (value > 0).then_some(value)
}
