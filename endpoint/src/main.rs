//! The entry point of `coldfront-endpoint`, a read-only Iceberg REST endpoint for the embedded catalog.
//!
//! The program has no role, no privilege and no access to the lake. For each request it logs in to PostgreSQL as the
//! client, and `extension/sql/readers/endpoint.sql` decides what that role may see.

mod api;
mod cli;
mod database;
mod login;
mod metrics;
mod refusal;
mod route;
mod server;
mod settings;
mod token;

use std::process::ExitCode;

use clap::Parser;
use coldfront_program::database::chain;
use coldfront_program::error::ProgramError;

use api::Api;
use cli::{Cli, Command};
use database::Server;
use settings::Settings;
use token::Tokens;

/// The server does the work. The program only hashes passwords and encrypts.
const WORKER_THREADS: usize = 2;

fn main() -> ExitCode {
    coldfront_core::core_files::prevent();
    let cli = Cli::parse();
    let outcome = match cli.command {
        Command::Serve => serve(cli),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{}", chain(&error));
            ExitCode::from(error.exit_code())
        }
    }
}

fn serve(cli: Cli) -> Result<(), ProgramError> {
    coldfront_telemetry::log::start("endpoint")?;
    let settings = Settings::of(cli)?;
    let tokens = Tokens::new(settings.token_key_file.as_deref(), settings.token_lifetime_s)?;
    let api = Api { server: Server::new(settings.connection, settings.sessions), tokens };
    if let Some(address) = settings.metrics_listen {
        metrics::serve(address)?;
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(WORKER_THREADS)
        .enable_all()
        .build()
        .map_err(ProgramError::Runtime)?;
    runtime.block_on(server::run(settings.listen, settings.tls, api)).map_err(ProgramError::Runtime)
}
