//! The entry point of `coldfront-archiver`, which manages partitions and moves those of tiered tables to Iceberg.

mod cli;
mod commands;
mod db;
mod error;
mod failpoint;
mod keywords;
mod lifecycle;
mod metrics;
mod pass;
mod period;
mod serve;
mod settings;
mod work;

use std::process::ExitCode;

use clap::Parser;
use coldfront_program::error::ProgramError;
use coldfront_program::monitoring;

use cli::{Cli, Command};
use error::Result;
use settings::Settings;

/// The server does the work, so the program's own tasks only relay connections and wait.
const WORKER_THREADS: usize = 1;

fn main() -> ExitCode {
    coldfront_core::core_files::prevent();
    let cli = Cli::parse();
    let log = coldfront_telemetry::log::start("archiver");
    let run = || -> Result<ExitCode> {
        log.map_err(ProgramError::from)?;
        let settings = cli.settings()?;
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(WORKER_THREADS)
            .enable_all()
            .build()
            .map_err(ProgramError::Runtime)?;
        runtime.block_on(dispatch(&cli.command, &settings))
    };
    run().unwrap_or_else(|error| {
        tracing::error!("{}", error.chain());
        ExitCode::from(error.exit_code())
    })
}

async fn dispatch(command: &Command, settings: &Settings) -> Result<ExitCode> {
    match command {
        Command::Register(args) => commands::register::run(args, settings).await?,
        Command::Set(args) => commands::set::run(args, settings).await?,
        Command::Remove(args) => commands::remove::run(args, settings).await?,
        Command::List => commands::list::run(settings).await?,
        Command::Import(args) => commands::import::run(args, settings).await?,
        Command::Export(args) => commands::export::run(args, settings).await?,
        Command::Status => commands::status::run(settings).await?,
        Command::Restore(args) => commands::restore::run(args, settings).await?,
        Command::TakeOver(args) => commands::take_over::run(args, settings).await?,
        Command::Run(args) => return pass::run(args, settings).await,
        Command::Auto => monitoring::print_after(&metrics::ALL, Box::pin(pass::auto(settings))).await??,
        Command::Serve => serve::run(settings).await?,
    }
    Ok(ExitCode::SUCCESS)
}
