//! Parses the settings that the programs share.

use std::net::SocketAddr;
use std::str::FromStr;

use coldfront_core::account;
use coldfront_core::address::loopback;
use coldfront_core::conninfo;
use sqlx::postgres::PgConnectOptions;

use crate::dsn;
use crate::error::ProgramError;
use crate::servers::Servers;

/// Lists the servers of a connection string or of the PG* variables. `program` is the `application_name`.
pub fn connection(dsn: Option<&str>, program: &str) -> Result<Servers, ProgramError> {
    let url = conninfo::as_url(dsn.unwrap_or("postgres://")).ok_or(ProgramError::Dsn)?;
    // Unlike psql, the driver does not default to the operating system user.
    let variable = |name: &str| std::env::var(name).ok().or_else(|| (name == "PGUSER").then(account::name).flatten());
    let dsn = dsn::parse(&url, variable)?;
    for parameter in &dsn.ignored {
        tracing::warn!(parameter, "ignoring a parameter of the DSN");
    }
    // The URL may hold a password, so the error does not show it.
    let options = |url: &String| PgConnectOptions::from_str(url).map_err(|_| ProgramError::Dsn);
    let all = dsn.urls.iter().map(options).collect::<Result<_, _>>()?;
    Ok(Servers::new(all, dsn.wanted, dsn.timeout).map(|options| options.application_name(program)))
}

/// Parses the listen address of `/metrics`. An empty string disables it.
pub fn metrics_listen(address: Option<&str>) -> Result<Option<SocketAddr>, ProgramError> {
    address
        .filter(|address| !address.is_empty())
        .map(|address| loopback(address).map_err(ProgramError::MetricsListen))
        .transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keywords_with_values_are_taken_too() {
        let servers = connection(Some("host=g,h port=5433 dbname='my app' user=me"), "archiver").unwrap();
        let options = &servers.all()[1];
        assert_eq!((options.get_host(), options.get_port(), options.get_username()), ("h", 5433, "me"));
        assert_eq!(options.get_database(), Some("my app"));
    }
}
