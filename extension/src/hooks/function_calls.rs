//! The function manager's hooks, which tell [`own_code`], [`calls`], [`compiled`] and [`inspection`] about calls.

use pgrx::{
    pg_guard,
    pg_sys::{self, FmgrHookEventType},
};

use super::inspection;
use crate::{
    catalog_queries::shown_sizes,
    pg::{catalog, compiled, config, deadline::calls, own_code, simplified, switch},
};

static mut PREVIOUS_NEED: pg_sys::needs_fmgr_hook_type = None;
static mut PREVIOUS_EVENT: pg_sys::fmgr_hook_type = None;

/// Runs when a function that is not built in is looked up or inlined.
unsafe extern "C-unwind" fn needs_events(function: pg_sys::Oid) -> bool {
    if switch::awaits_evaluation() {
        before_lookup(function);
    }
    (calls::are_watched() && calls::needs_events(function))
        || ((switch::may_be_privileged() || switch::awaits_evaluation()) && must_track(function))
        || (compiled::is_concerned(function) && compiled::needs_events(function))
        || (simplified::is_path_chosen() && simplified::must_not_inline(function))
        || inspection::applies(function)
        || (function.to_u32() >= pg_sys::FirstNormalObjectId && shown_sizes::must_not_inline(function))
        // SAFETY: the previous hook does not change after the preload.
        || unsafe { PREVIOUS_NEED.is_some_and(|previous| previous(function)) }
}

/// PostgreSQL parses the body of an SQL function in order to inline it, and looks up its names as the current user.
#[pg_guard]
extern "C-unwind" fn before_lookup(function: pg_sys::Oid) {
    if catalog::may_be_inlined(function) && !own_code::is_member(function) && switch::is_administrator() {
        switch::give_up_privileges();
    }
}

/// Whether the statements of a function would otherwise be taken for those of privileged code. An SQL function is exempt,
/// because the planner does not inline one that needs events.
#[pg_guard]
extern "C-unwind" fn must_track(function: pg_sys::Oid) -> bool {
    !own_code::is_own(function)
        && !catalog::may_be_inlined(function)
        && (switch::awaits_evaluation() || switch::is_privileged())
}

/// The extension's functions pin `search_path`, so PostgreSQL has opened a level of settings, which ends with the call.
#[pg_guard]
extern "C-unwind" fn hide_statements(function: pg_sys::Oid) {
    if config::has_debugging_output() && own_code::is_own(function) {
        config::hide_debugging_output();
    }
}

/// Runs around each call of such a function, and of any with SECURITY DEFINER or a SET clause.
unsafe extern "C-unwind" fn on_event(
    event: FmgrHookEventType::Type,
    function: *mut pg_sys::FmgrInfo,
    private: *mut pg_sys::Datum,
) {
    // SAFETY: PostgreSQL passes valid arguments, and reports any failure after the start as FHET_ABORT.
    unsafe {
        // The order keeps the list of calls balanced if the previous hook raises an error.
        if event != FmgrHookEventType::FHET_START {
            own_code::leave();
            compiled::after_call(&*function);
            calls::after_call(event == FmgrHookEventType::FHET_ABORT);
        }
        if event == FmgrHookEventType::FHET_START {
            inspection::intercept(&mut *function);
            hide_statements((*function).fn_oid);
        }
        if let Some(previous) = PREVIOUS_EVENT {
            previous(event, function, private);
        }
        if event == FmgrHookEventType::FHET_START {
            if calls::are_watched() {
                calls::before_call((*function).fn_oid);
            }
            if compiled::is_concerned((*function).fn_oid) {
                compiled::before_call(&*function);
            }
            let (user, is_restricted) = (switch::current_user(), switch::is_restricted());
            own_code::enter(own_code::Call { function: (*function).fn_oid, user, is_restricted });
        }
    }
}

/// # Safety
/// As for [`super::install`].
pub unsafe fn install() {
    // SAFETY: libraries are being preloaded, so no hook is running.
    unsafe {
        (PREVIOUS_NEED, PREVIOUS_EVENT) = (pg_sys::needs_fmgr_hook, pg_sys::fmgr_hook);
        pg_sys::needs_fmgr_hook = Some(needs_events);
        pg_sys::fmgr_hook = Some(on_event);
    }
}
