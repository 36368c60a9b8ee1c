//! Keeps ordinary roles from taking the name of a table that a restore has dropped alone.
//!
//! The registry identifies a table by its name, so the owner of the next relation with that name would get its cold rows.

use coldfront_core::{quote, sqlstate};
use pgrx::{pg_guard, pg_sys};

use super::guard;
use crate::{
    catalog::registry,
    error::Error,
    pg::{
        catalog,
        handles::OpenRel,
        inval, privilege,
        switch::{self, Switch},
        xact,
    },
};

/// The extension itself gives registered names to relations, and so does an administrator's restore.
fn applies() -> bool {
    switch::innermost() == Switch::None
        && xact::can_use_engine()
        && !guard::is_suspended()
        && !privilege::is_administrator()
}

/// Raises an error if a relation that is being created has a registered name.
#[pg_guard]
pub extern "C-unwind" fn relation_created(relation: pg_sys::Oid) {
    if applies() && registry::exists() {
        // Only the relation cache has the new relation so far.
        let Some(class) = OpenRel::without_lock(relation).map(|opened| opened.get().class()) else { return };
        refuse(&catalog::schema_name(class.relnamespace), Some(&catalog::name(&class.relname)));
    }
}

/// Raises an error if a relation that had another name now has a registered one. Without `name`, that is a whole schema.
pub fn renamed_to(schema: &str, name: Option<&str>) {
    if applies() {
        refuse(schema, name);
    }
}

fn refuse(schema: &str, name: Option<&str>) {
    inval::accept();
    let Some(entry) = registry::entry(|entry| name.map_or(entry.schema == schema, |name| entry.has_name(schema, name)))
    else {
        return;
    };
    let [schema, table] = [&entry.schema, &entry.table].map(|name| quote::literal(name));
    Error::refused(
        sqlstate::DUPLICATE_TABLE,
        format!("coldfront: the cold rows of a former table {} are still registered", entry.relation()),
        format!("As an administrator, run SELECT coldfront.drop_iceberg_table({schema}, {table}, false)."),
    )
    .raise();
}
