//! `remove` deletes a lifecycle. A tiered table stays tiered, but no more rows are archived.

use coldfront_program::output;
use coldfront_program::table::Table;

use crate::cli::Remove;
use crate::error::{Error, Result};
use crate::lifecycle;
use crate::settings::Settings;

pub async fn run(args: &Remove, settings: &Settings) -> Result<()> {
    let table = Table::parse(&args.table.table)?;
    match super::write(&[lifecycle::delete(&table)], &format!("removing {table}"), &args.print, settings).await? {
        Some(0) => Err(Error::usage(format!("{table} is not registered"))),
        Some(_) => {
            output::line(format_args!("removed {table}; its rows stay where they are"));
            Ok(())
        }
        None => Ok(()),
    }
}
