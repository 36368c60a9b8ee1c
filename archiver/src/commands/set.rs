//! `set` changes a lifecycle.

use coldfront_program::output;
use coldfront_program::table::Table;

use crate::cli::Set;
use crate::error::{Error, Result};
use crate::lifecycle;
use crate::settings::Settings;

pub async fn run(args: &Set, settings: &Settings) -> Result<()> {
    let table = Table::parse(&args.table.table)?;
    let statement = lifecycle::update(&table, &args.lifecycle)
        .ok_or_else(|| Error::usage("nothing to set: specify at least one of the lifecycle options"))?;
    match super::write(&[statement], &format!("changing {table}"), &args.print, settings).await? {
        Some(0) => Err(Error::usage(format!("{table} is not registered"))),
        Some(_) => {
            output::line(format_args!("changed {table}"));
            Ok(())
        }
        None => Ok(()),
    }
}
