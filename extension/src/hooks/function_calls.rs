//! The hook of the function manager, which tells [`own_code`] about calls. It asks for no further functions to be
//! reported, so PostgreSQL still inlines them or calls them directly.

use pgrx::pg_sys::{self, FmgrHookEventType};

use crate::pg::own_code;

static mut PREVIOUS: pg_sys::fmgr_hook_type = None;

unsafe extern "C-unwind" fn called(
    event: FmgrHookEventType::Type,
    function: *mut pg_sys::FmgrInfo,
    private: *mut pg_sys::Datum,
) {
    // The order keeps the calls balanced if the previous hook raises an error.
    if event != FmgrHookEventType::FHET_START {
        own_code::leave();
    }
    // SAFETY: PostgreSQL passes valid arguments to the hook, and they are passed on unchanged.
    unsafe {
        if let Some(previous) = PREVIOUS {
            previous(event, function, private);
        }
        if event == FmgrHookEventType::FHET_START {
            own_code::enter((*function).fn_oid);
        }
    }
}

pub fn install() {
    // SAFETY: this runs once in the single-threaded postmaster, while libraries are preloaded.
    unsafe {
        PREVIOUS = pg_sys::fmgr_hook;
        pg_sys::fmgr_hook = Some(called);
    }
}
