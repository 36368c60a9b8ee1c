//! Keeps Spock from carrying what a mesh shares through the lake. A peer would otherwise store each row a second time in the
//! same Iceberg table, and would run each change of a definition twice.
//!
//! Spock's hook for DDL reads two settings after a statement has run. It repeats the statement on the other servers, and adds
//! the table to a replication set. Both are turned off for the extension's own DDL, which every server derives by itself, and
//! for statements on shared tables. `sql/mesh/spock.sql` takes a table out of a set to which it was added by hand.

use std::{ffi::CStr, sync::LazyLock};

use coldfront_core::sqlstate;
use pgrx::{
    Spi, pg_guard,
    pg_sys::{self, NodeTag as Tag, Oid},
};

use crate::{
    catalog::table::{Kind as TableKind, Table},
    ddl::{create_table::new_tables, targets},
    error::Error,
    mesh,
    pg::{
        catalog, config, functions, gate, inval, own_code, privilege,
        switch::{self, Switch},
        tree::Tree,
        xact,
    },
};

const REPLICATES_DDL: &CStr = c"spock.enable_ddl_replication";
const SETTINGS: [&CStr; 2] = [REPLICATES_DDL, c"spock.include_ddl_repset"];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Loaded {
    Never,
    /// The extension's hook calls that of Spock.
    Earlier,
    Later,
}

static LOADED: LazyLock<Loaded> = LazyLock::new(|| {
    let libraries = config::setting(c"shared_preload_libraries").unwrap_or_default();
    let stem = |path: &str| path.trim_matches([' ', '"']).rsplit('/').next().map(|name| name.replace(".so", ""));
    let position = |name| libraries.split(',').position(|path| stem(path).is_some_and(|stem| stem == name));
    match position("spock") {
        None => Loaded::Never,
        spock if spock < position("coldfront") => Loaded::Earlier,
        _ => Loaded::Later,
    }
});

/// Why a statement must stay on this server.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Reason {
    None,
    OwnWork,
    SharedTable,
    /// The statement creates a table, whose access method is not known yet.
    NewTable,
}

/// The settings that [`pause`] has turned off.
#[derive(Clone, Copy, Default)]
#[repr(C)]
pub struct Paused([bool; 2]);

fn is_on(setting: &CStr) -> bool {
    config::setting(setting).is_some_and(|value| value == "on")
}

/// Looks at a statement before any handler has changed its names.
#[pg_guard]
pub extern "C-unwind" fn reason(statement: Tree) -> Reason {
    if *LOADED == Loaded::Never || !xact::can_use_engine() || !SETTINGS.into_iter().any(is_on) {
        return Reason::None;
    }
    if !gate::ddl::changes_definitions(statement) {
        return Reason::None;
    }
    if switch::innermost() != Switch::None || own_code::is_running() || switch::is_privileged() {
        return Reason::OwnWork;
    }
    if !mesh::is_member() {
        return Reason::None;
    }
    if matches!(statement.tag(), Tag::T_CreateStmt | Tag::T_CreateTableAsStmt | Tag::T_ExplainStmt) {
        return Reason::NewTable;
    }
    let (shared, others): (Vec<_>, Vec<_>) = targets::of(statement).into_iter().partition(|table| is_shared(*table));
    if is_on(REPLICATES_DDL) {
        refuse_what_both_would_carry(statement, &shared, &others);
    }
    if shared.is_empty() { Reason::None } else { Reason::SharedTable }
}

fn is_shared(relation: Oid) -> bool {
    let table = catalog::table_of_index(relation).unwrap_or(relation);
    Table::find(table).is_some_and(|table| table.kind == TableKind::Decoupled)
}

fn refuse_what_both_would_carry(statement: Tree, shared: &[Oid], others: &[Oid]) {
    let Some(other) = others.first().map(|table| catalog::qualified_name(*table)) else { return };
    let makes_shared = |command: Tree<pg_sys::AlterTableCmd>| {
        command.subtype() == pg_sys::AlterTableType::AT_SetAccessMethod && command.name().as_deref() == Some("iceberg")
    };
    let (message, hint) = if let Some(shared) = shared.first().map(|table| catalog::qualified_name(*table)) {
        (
            format!("coldfront: one statement cannot change both {shared}, which the mesh shares, and {other}"),
            "Spock would repeat it for both. Use a separate statement for each.",
        )
    } else if statement.downcast::<pg_sys::AlterTableStmt>().is_some_and(|it| it.cmds().iter().any(makes_shared)) {
        (
            format!("coldfront: cannot move {other} to Iceberg, because Spock would also do so on the other servers"),
            "Create the Iceberg table with CREATE TABLE … USING iceberg AS on one server.",
        )
    } else {
        return;
    };
    Error::refused(sqlstate::FEATURE_NOT_SUPPORTED, message, hint).raise();
}

/// Turns the settings off if the statement must stay here. An error restores them, like any local setting.
#[pg_guard]
pub extern "C-unwind" fn pause(reason: Reason) -> Paused {
    if reason == Reason::NewTable && !new_tables::is_creating() {
        return Paused::default();
    }
    let is_seen = is_on(REPLICATES_DDL) && (reason != Reason::OwnWork || is_on(c"spock.allow_ddl_from_functions"));
    if *LOADED == Loaded::Later && is_seen {
        Error::refused(
            sqlstate::NOT_IN_PREREQUISITE_STATE,
            "coldfront: Spock would repeat this change of a table on the other servers",
            "List coldfront after spock in shared_preload_libraries, and restart the server.",
        )
        .raise();
    }
    let paused = Paused(SETTINGS.map(is_on));
    paused.set(c"off");
    paused
}

#[pg_guard]
pub extern "C-unwind" fn resume(paused: Paused) {
    paused.set(c"on");
}

impl Paused {
    fn set(self, value: &CStr) {
        let changed = SETTINGS.into_iter().zip(self.0).filter(|(_, was_on)| *was_on);
        changed.for_each(|(setting, _)| config::set_local(setting, value));
    }
}

/// Spock invalidates a table when it adds it to a replication set.
pub fn before_commit() {
    if *LOADED == Loaded::Never || !xact::has_id() || !mesh::is_member() {
        return;
    }
    xact::see_last_command();
    let is_current = || functions::of_extension(c"_leave_replication_sets", &[]).is_some();
    if inval::invalidated().into_iter().any(is_shared) && is_current() {
        let leave = || Spi::run("SELECT coldfront._leave_replication_sets()").expect("SPI can call a function");
        privilege::as_bootstrap_superuser(|| xact::with_snapshot(leave));
    }
}
