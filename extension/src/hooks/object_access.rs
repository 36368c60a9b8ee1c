//! The object access hook, which sees every dropped or truncated relation and every changed column, including those of
//! CASCADE and DROP OWNED.

use pgrx::pg_sys;

use crate::{
    catalog::{installation, real_tables::may_be_open, stable_names},
    ddl::{
        alter_type,
        guard::{self, registered_names, rights, search_path, time_columns},
        lake_changes::{self, indexes},
    },
    delta::bulk,
    pg::{compiled, deadline::calls, gate, held_names, inval, session_locks, simplified, switch, user_code},
    publishing::publishers,
    rollup,
};

static mut PREVIOUS: pg_sys::object_access_hook_type = None;

/// Runs for every object access, including each function of an expression.
unsafe extern "C-unwind" fn object_access(
    access: pg_sys::ObjectAccessType::Type,
    class: pg_sys::Oid,
    object: pg_sys::Oid,
    sub_object: i32,
    argument: *mut std::ffi::c_void,
) {
    // SAFETY: PostgreSQL passes valid arguments to the hook, and they are passed on unchanged. The last one is null,
    // or the struct that belongs to the kind of access.
    unsafe {
        let is_change = !matches!(
            access,
            pg_sys::ObjectAccessType::OAT_NAMESPACE_SEARCH | pg_sys::ObjectAccessType::OAT_FUNCTION_EXECUTE
        );
        if is_change && held_names::holds_any() {
            held_names::verify();
        }
        if access == pg_sys::ObjectAccessType::OAT_DROP && class == pg_sys::RelationRelationId && sub_object == 0 {
            guard::relation_dropped(object, argument.cast::<pg_sys::ObjectAccessDrop>().as_ref());
            indexes::relation_dropped(object);
            bulk::discard(object);
        } else if access == pg_sys::ObjectAccessType::OAT_DROP && class == pg_sys::ExtensionRelationId {
            // The extension's own row goes after all of its relations.
            inval::note_change();
        } else if access == pg_sys::ObjectAccessType::OAT_DROP && class == pg_sys::DatabaseRelationId {
            publishers::before_drop(object);
        } else if access == pg_sys::ObjectAccessType::OAT_NAMESPACE_SEARCH {
            let search = argument.cast::<pg_sys::ObjectAccessNamespaceSearch>();
            // The schema of a qualified name is checked with the flag set.
            if !(*search).ereport_on_violation && search_path::is_left_out(object) {
                (*search).result = false;
            }
        } else if access == pg_sys::ObjectAccessType::OAT_TRUNCATE {
            rollup::writes::note_truncation(object);
            bulk::discard(object);
        } else if class == pg_sys::RelationRelationId && sub_object != 0 {
            alter_type::column_changed(object);
            if access == pg_sys::ObjectAccessType::OAT_DROP {
                time_columns::column_dropped(object, sub_object);
            }
        } else if access == pg_sys::ObjectAccessType::OAT_POST_CREATE
            && class == pg_sys::RelationRelationId
            && may_be_open()
        {
            indexes::relation_created(object, argument.cast::<pg_sys::ObjectAccessPostCreate>().as_ref());
        }
        let is_stored =
            matches!(access, pg_sys::ObjectAccessType::OAT_POST_CREATE | pg_sys::ObjectAccessType::OAT_POST_ALTER);
        if is_stored && rights::is_checking() {
            rights::object_stored(access, class, object, sub_object);
        }
        if is_stored && class == pg_sys::RelationRelationId && sub_object == 0 {
            registered_names::relation_stored(object);
        } else if is_stored && stable_names::is_code(class) {
            stable_names::code_stored(access, class, object);
        }
        // CASCADE can drop a column of a table that nothing has opened yet.
        if class == pg_sys::RelationRelationId && (sub_object != 0 || may_be_open()) {
            lake_changes::object_accessed(access, object, sub_object);
        }
        if access == pg_sys::ObjectAccessType::OAT_FUNCTION_EXECUTE && user_code::is_refused() {
            user_code::before_call(object);
        }
        if let Some(previous) = PREVIOUS {
            previous(access, class, object, sub_object, argument);
        }
        if access == pg_sys::ObjectAccessType::OAT_FUNCTION_EXECUTE {
            if switch::awaits_evaluation() {
                switch::before_evaluation(object);
            } else if switch::may_be_privileged() {
                gate::check::before_call(object);
            }
            if compiled::is_validator(object) {
                before_validator();
            }
            if simplified::is_path_chosen() {
                simplified::before_call(object);
            }
            if calls::are_watched() {
                calls::announce(object);
            }
            if object.to_u32() == pg_sys::F_PG_ADVISORY_UNLOCK_ALL {
                session_locks::shelter();
            }
        } else if is_stored && switch::awaits_evaluation() {
            gate::ddl::after_storing(class);
        }
    }
}

#[pgrx::pg_guard]
extern "C-unwind" fn before_validator() {
    if installation::is_present() {
        compiled::refuse_validator();
    }
}

/// # Safety
/// As for [`super::install`].
pub unsafe fn install() {
    // SAFETY: libraries are being preloaded, so no hook is running.
    unsafe {
        PREVIOUS = pg_sys::object_access_hook;
        pg_sys::object_access_hook = Some(object_access);
    }
}
