//! The command line. Precedence: command line, environment, configuration file, default.

use std::net::SocketAddr;
use std::num::{NonZeroU16, NonZeroU32};
use std::path::PathBuf;

use clap::{Parser, Subcommand};

const EXAMPLES: &str = "\
Examples:
  coldfront-endpoint serve
  coldfront-endpoint --dsn postgres://localhost:5433 --listen 127.0.0.1:8182 serve
  coldfront-endpoint --listen 0.0.0.0:8181 --tls-cert-file server.crt --tls-key-file server.key serve

The catalog of the database app is then at http://127.0.0.1:8181/app. A client logs in with the name and the password
of a PostgreSQL role:
  curl -u analyst http://127.0.0.1:8181/app/v1/namespaces/public/tables

Exit codes:
  0  a signal stopped the program
  2  invalid arguments or configuration
  3  an address cannot be listened on";

/// Serves the embedded catalog to other engines, as a read-only Iceberg REST catalog.
#[derive(Debug, Parser)]
#[command(name = "coldfront-endpoint", version, after_help = EXAMPLES, next_help_heading = "General options")]
pub struct Cli {
    /// Configuration file (TOML, table [endpoint])
    #[arg(long, global = true, env = "COLDFRONT_CONFIG")]
    pub config: Option<PathBuf>,
    /// URL of the PostgreSQL server; each request supplies the database, role and password [default: PGHOST or
    /// localhost, and PGPORT]
    #[arg(long, global = true, env = "COLDFRONT_ENDPOINT_DSN", hide_env_values = true)]
    pub dsn: Option<String>,
    /// Address to listen on, which must be a loopback address unless TLS is configured [default: 127.0.0.1:8181]
    #[arg(long, global = true, env = "COLDFRONT_ENDPOINT_LISTEN")]
    pub listen: Option<SocketAddr>,
    /// PEM file with the certificate for TLS, followed by any intermediate certificates [default: no TLS]
    #[arg(long, global = true, env = "COLDFRONT_ENDPOINT_TLS_CERT_FILE")]
    pub tls_cert_file: Option<PathBuf>,
    /// PEM file with the unencrypted private key of that certificate
    #[arg(long, global = true, env = "COLDFRONT_ENDPOINT_TLS_KEY_FILE")]
    pub tls_key_file: Option<PathBuf>,
    /// Maximum number of connections to PostgreSQL [default: 8]
    #[arg(long, global = true, env = "COLDFRONT_ENDPOINT_SESSIONS")]
    pub sessions: Option<NonZeroU16>,
    /// Seconds for which an OAuth2 token is valid [default: 3600]
    #[arg(long, global = true, env = "COLDFRONT_ENDPOINT_TOKEN_LIFETIME_S")]
    pub token_lifetime_s: Option<NonZeroU32>,
    /// File with the key that encrypts tokens, created if it is missing [default: tokens end with the process]
    #[arg(long, global = true, env = "COLDFRONT_ENDPOINT_TOKEN_KEY_FILE")]
    pub token_key_file: Option<PathBuf>,
    /// Loopback address of /metrics and /healthz [default: no metrics]
    #[arg(long, global = true, env = "COLDFRONT_ENDPOINT_METRICS_LISTEN")]
    pub metrics_listen: Option<String>,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Answer requests until a signal stops the program
    Serve,
}
