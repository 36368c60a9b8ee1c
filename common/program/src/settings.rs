//! Parses the settings that the programs share.

use std::net::SocketAddr;
use std::str::FromStr;

use coldfront_core::account;
use coldfront_core::address::loopback;
use coldfront_core::conninfo;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use sqlx::postgres::PgConnectOptions;

use crate::error::ProgramError;

/// Builds connection options from a connection string or the PG* variables. `program` is the `application_name`.
pub fn connection(dsn: Option<&str>, program: &str) -> Result<PgConnectOptions, ProgramError> {
    let mut url = conninfo::as_url(dsn.unwrap_or("postgres://")).ok_or(ProgramError::Dsn)?.into_owned();
    if std::env::var_os("PGUSER").is_none()
        && let Some(account) = account::name()
    {
        url = with_default_user(&url, &account);
    }
    // The URL may hold a password, so the error does not show it.
    let options = PgConnectOptions::from_str(&url).map_err(|_| ProgramError::Dsn)?;
    Ok(options.application_name(program))
}

/// Adds a user to a URL that has none. Unlike psql, the driver does not default to the operating system user.
fn with_default_user(url: &str, user: &str) -> String {
    let (address, parameters) = url.split_once('?').unwrap_or((url, ""));
    let authority = address.split('/').nth(2).unwrap_or_default();
    if authority.rsplit_once('@').is_some_and(|(user, _)| !user.is_empty() && !user.starts_with(':')) {
        return url.to_owned();
    }
    // If the URL also has a `user` parameter, that comes later and wins.
    format!("{address}?user={}&{parameters}", utf8_percent_encode(user, NON_ALPHANUMERIC))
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
        let options = connection(Some("host=h port=5433 dbname='my app' user=me"), "archiver").unwrap();
        assert_eq!((options.get_host(), options.get_port(), options.get_username()), ("h", 5433, "me"));
        assert_eq!(options.get_database(), Some("my app"));
    }

    #[test]
    fn a_url_without_a_user_is_the_operating_systems() {
        for (url, user) in [
            ("postgres://", "o s"),
            ("postgres:///app?host=/run", "o s"),
            ("postgres://:secret@h/app", "o s"),
            ("postgres://me@h/app", "me"),
            ("postgres://me:a@b@h/app?x=y@z", "me"),
            ("postgres://h/app?user=her", "her"),
        ] {
            let url = with_default_user(url, "o s");
            assert_eq!(PgConnectOptions::from_str(&url).unwrap().get_username(), user, "{url}");
        }
    }
}
