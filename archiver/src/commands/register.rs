//! `register` creates the lifecycle of a table.

use coldfront_program::output;
use coldfront_program::table::Table;

use crate::cli::{Period, Register};
use crate::db;
use crate::error::{Error, Result};
use crate::lifecycle::{self, Lifecycle};
use crate::settings::Settings;

pub async fn run(args: &Register, settings: &Settings) -> Result<()> {
    let table = Table::parse(&args.table.table)?;
    let mut lifecycle = args.lifecycle.clone();
    lifecycle.period.get_or_insert(Period::Monthly);
    lifecycle.server_fallback.get_or_insert(true);
    let statement = lifecycle::insert(&table, &lifecycle);
    // Check this first, because validating a table that is already registered would give a misleading error.
    if !args.print.print_sql && Lifecycle::of(&mut db::connect(settings).await?, &table).await?.is_some() {
        return Err(Error::usage(format!("{table} is registered already: change it with `set`")));
    }
    if super::write(&[statement], &format!("registering {table}"), &args.print, settings).await?.is_some() {
        output::line(format_args!("registered {table}"));
    }
    Ok(())
}
