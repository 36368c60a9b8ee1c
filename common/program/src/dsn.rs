//! Reads the parts of a libpq connection string that the driver does not know: several hosts, the choice among them, and
//! the timeout. The driver gets one URL for each host.

use std::{borrow::Cow, time::Duration};

use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::error::ProgramError;

/// The parameters that the driver reads, apart from those of the address.
const DRIVER_PARAMETERS: [&str; 15] = [
    "application_name",
    "dbname",
    "options",
    "password",
    "ssl-ca",
    "ssl-cert",
    "ssl-key",
    "ssl-mode",
    "ssl-root-cert",
    "sslcert",
    "sslkey",
    "sslmode",
    "sslrootcert",
    "statement-cache-capacity",
    "user",
];

/// The parameters with which a user asks for protection that the driver cannot give. Each has its environment variable, and
/// the values that ask for nothing more than the driver does.
const PROTECTIONS: [(&str, &str, &[&str]); 9] = [
    ("channel_binding", "PGCHANNELBINDING", &["disable", "prefer"]),
    ("gssencmode", "PGGSSENCMODE", &["disable", "prefer"]),
    ("require_auth", "PGREQUIREAUTH", &[]),
    ("requirepeer", "PGREQUIREPEER", &[]),
    ("requiressl", "PGREQUIRESSL", &["0"]),
    ("ssl_min_protocol_version", "PGSSLMINPROTOCOLVERSION", &["TLSv1", "TLSv1.1", "TLSv1.2"]),
    ("sslcertmode", "PGSSLCERTMODE", &["allow"]),
    ("sslcrl", "PGSSLCRL", &[]),
    ("sslcrldir", "PGSSLCRLDIR", &[]),
];

const SSL_MODES: [&str; 6] = ["disable", "allow", "prefer", "require", "verify-ca", "verify-full"];

/// Without a limit, one host that does not answer would keep a program from the others.
const TIMEOUT_FOR_SEVERAL_HOSTS: Duration = Duration::from_secs(10);

/// The value of `target_session_attrs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wanted {
    Any,
    ReadWrite,
    ReadOnly,
    Primary,
    Standby,
    PreferStandby,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Dsn {
    /// There is at least one.
    pub urls: Vec<String>,
    pub wanted: Wanted,
    pub timeout: Option<Duration>,
    /// The names of the parameters that have no effect. Their values may be secret.
    pub ignored: Vec<String>,
}

/// The parameters of a URL, of which each is removed when it has been read.
struct Parameters<'a, Variable> {
    left: Vec<(&'a str, &'a str)>,
    variable: Variable,
}

impl<Variable: Fn(&str) -> Option<String>> Parameters<'_, Variable> {
    /// As in libpq, the last occurrence counts.
    fn take(&mut self, name: &str) -> Option<String> {
        let found = self.left.extract_if(.., |(key, _)| *key == name).last();
        found.map(|(_, value)| decode(value).into_owned())
    }

    fn take_or_variable(&mut self, name: &str, variable: &str) -> Option<String> {
        self.take(name).or_else(|| (self.variable)(variable)).filter(|value| !value.is_empty())
    }
}

/// Splits a URL. `variable` looks up an environment variable.
pub fn parse(url: &str, variable: impl Fn(&str) -> Option<String>) -> Result<Dsn, ProgramError> {
    let (address, query) = url.split_once('?').unwrap_or((url, ""));
    let (scheme, address) = address.split_once("://").ok_or(ProgramError::Dsn)?;
    let (authority, path) = address.split_at(address.find('/').unwrap_or(address.len()));
    let (login, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let user = if user.is_empty() { variable("PGUSER").unwrap_or_default().into() } else { decode(user) };
    let pairs = query.split('&').filter(|pair| !pair.is_empty());
    let mut parameters =
        Parameters { left: pairs.map(|pair| pair.split_once('=').unwrap_or((pair, ""))).collect(), variable };

    refuse_missing_protection(&mut parameters)?;
    let addresses = addresses(hosts, &mut parameters)?;
    let (wanted, timeout) = (wanted(&mut parameters)?, timeout(&mut parameters, addresses.len())?);
    let is_for_driver = |key: &str| DRIVER_PARAMETERS.contains(&key) || decode(key).starts_with("options[");
    let (kept, ignored): (Vec<_>, Vec<_>) = parameters.left.into_iter().partition(|(key, _)| is_for_driver(key));
    // The driver accepts no login without a host before the path, so all of it becomes parameters. Of two, the later wins.
    let url_of = |Address { host, port }: &Address| {
        let first = [("user", &*user), ("password", &*decode(password)), ("host", host), ("port", port)]
            .map(|(key, value)| (key, utf8_percent_encode(value, NON_ALPHANUMERIC).to_string()));
        let given = first.iter().map(|(key, value)| (*key, value.as_str())).filter(|(_, value)| !value.is_empty());
        let pairs: Vec<_> = given.chain(kept.iter().copied()).map(|(key, value)| format!("{key}={value}")).collect();
        format!("{scheme}://{path}?{}", pairs.join("&"))
    };
    Ok(Dsn {
        urls: addresses.iter().map(url_of).collect(),
        wanted,
        timeout,
        ignored: ignored.into_iter().map(|(key, _)| key.to_owned()).collect(),
    })
}

fn decode(text: &str) -> Cow<'_, str> {
    percent_decode_str(text).decode_utf8_lossy()
}

/// The driver has a default for an empty part.
struct Address {
    host: String,
    port: String,
}

/// Parameters override the hosts and ports before the path of the URL, which override the environment.
fn addresses(
    authority: &str,
    parameters: &mut Parameters<impl Fn(&str) -> Option<String>>,
) -> Result<Vec<Address>, ProgramError> {
    let split = |entry: &str| {
        // The colons of an IPv6 address are in brackets.
        let (host, port) = entry.rsplit_once(':').filter(|(_, port)| !port.contains(']')).unwrap_or((entry, ""));
        (decode(host.trim_matches(['[', ']'])).into_owned(), port.to_owned())
    };
    let (hosts, ports): (Vec<_>, Vec<_>) = authority.split(',').map(split).unzip();
    let given = |values: Vec<String>| values.iter().any(|value| !value.is_empty()).then_some(values);
    let list = |text: Option<String>| given(text?.split(',').map(|value| value.trim().to_owned()).collect());
    let from_environment = |name| list((parameters.variable)(name));
    let default_hosts = given(hosts).or_else(|| from_environment("PGHOSTADDR")).or_else(|| from_environment("PGHOST"));
    let default_ports = given(ports).or_else(|| from_environment("PGPORT"));
    // The driver cannot verify one name while it connects to another address, so the later of the two counts.
    parameters.left.iter_mut().filter(|(key, _)| *key == "hostaddr").for_each(|(key, _)| *key = "host");
    let hosts = list(parameters.take("host")).or(default_hosts).unwrap_or_else(|| vec![String::new()]);
    let ports = list(parameters.take("port")).or(default_ports).unwrap_or_else(|| vec![String::new()]);
    if ports.len() != 1 && ports.len() != hosts.len() {
        return Err(ProgramError::Usage(format!("the DSN has {} ports for {} hosts", ports.len(), hosts.len())));
    }
    Ok(hosts.into_iter().zip(ports.into_iter().cycle()).map(|(host, port)| Address { host, port }).collect())
}

fn wanted(parameters: &mut Parameters<impl Fn(&str) -> Option<String>>) -> Result<Wanted, ProgramError> {
    match parameters.take_or_variable("target_session_attrs", "PGTARGETSESSIONATTRS").as_deref() {
        None | Some("any") => Ok(Wanted::Any),
        Some("read-write") => Ok(Wanted::ReadWrite),
        Some("read-only") => Ok(Wanted::ReadOnly),
        Some("primary") => Ok(Wanted::Primary),
        Some("standby") => Ok(Wanted::Standby),
        Some("prefer-standby") => Ok(Wanted::PreferStandby),
        Some(_) => Err(ProgramError::Usage(
            "target_session_attrs must be any, read-write, read-only, primary, standby or prefer-standby".to_owned(),
        )),
    }
}

/// As in libpq, zero or less means no limit.
fn timeout(
    parameters: &mut Parameters<impl Fn(&str) -> Option<String>>,
    hosts: usize,
) -> Result<Option<Duration>, ProgramError> {
    let Some(text) = parameters.take_or_variable("connect_timeout", "PGCONNECT_TIMEOUT") else {
        return Ok((hosts > 1).then_some(TIMEOUT_FOR_SEVERAL_HOSTS));
    };
    let invalid = |_| ProgramError::Usage("connect_timeout must be a whole number of seconds".to_owned());
    let seconds: i32 = text.trim().parse().map_err(invalid)?;
    Ok((seconds > 0).then(|| Duration::from_secs(seconds.unsigned_abs().into())))
}

fn refuse_missing_protection(parameters: &mut Parameters<impl Fn(&str) -> Option<String>>) -> Result<(), ProgramError> {
    for (name, variable, harmless) in PROTECTIONS {
        let value = parameters.take_or_variable(name, variable);
        if value.is_some_and(|value| !harmless.iter().any(|other| other.eq_ignore_ascii_case(&value))) {
            return Err(ProgramError::Protection { name, variable });
        }
    }
    // The driver rejects such a parameter, but would take the variable for `prefer`.
    match (parameters.variable)("PGSSLMODE").filter(|mode| !mode.is_empty()) {
        Some(mode) if !SSL_MODES.iter().any(|known| known.eq_ignore_ascii_case(&mode)) => {
            Err(ProgramError::Usage(format!("PGSSLMODE must be one of {}", SSL_MODES.join(", "))))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(url: &str, variables: &[(&str, &str)]) -> Result<Dsn, ProgramError> {
        parse(url, |name| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned()))
    }

    #[test]
    fn each_host_gets_a_url() {
        for (url, expected) in [
            ("postgres://", &["postgres://?"][..]),
            (
                "postgres://me:a@b@h/app?sslmode=require",
                &["postgres:///app?user=me&password=a%40b&host=h&sslmode=require"],
            ),
            ("postgres://%2Frun:5/app", &["postgres:///app?host=%2Frun&port=5"]),
            (
                "postgres://a:1,[::1],[::2]:3",
                &["postgres://?host=a&port=1", "postgres://?host=%3A%3A1", "postgres://?host=%3A%3A2&port=3"],
            ),
            ("postgres:///?host=a%2Cb&port=7", &["postgres:///?host=a&port=7", "postgres:///?host=b&port=7"]),
            ("postgres://x:9/?host=a,&port=1,2", &["postgres:///?host=a&port=1", "postgres:///?port=2"]),
        ] {
            assert_eq!(with(url, &[]).unwrap().urls, expected, "{url}");
        }
    }

    #[test]
    fn the_environment_has_the_defaults() {
        let variables = [("PGHOST", "a,b"), ("PGPORT", "1,2"), ("PGTARGETSESSIONATTRS", "primary")];
        let dsn = with("postgres://", &variables).unwrap();
        assert_eq!(dsn.urls, ["postgres://?host=a&port=1", "postgres://?host=b&port=2"]);
        assert_eq!((dsn.wanted, dsn.timeout), (Wanted::Primary, Some(TIMEOUT_FOR_SEVERAL_HOSTS)));
        let dsn = with("postgres://c:3?target_session_attrs=any&connect_timeout=4", &variables).unwrap();
        assert_eq!((dsn.urls.len(), dsn.wanted, dsn.timeout), (1, Wanted::Any, Some(Duration::from_secs(4))));
    }

    #[test]
    fn a_url_without_a_user_has_that_of_the_environment() {
        for (url, user) in [
            ("postgres://", "o s"),
            ("postgres:///app?host=/run", "o s"),
            ("postgres://:secret@h/app", "o s"),
            ("postgres://me@h/app", "me"),
            ("postgres://m+e:a@b@h/app?x=y@z", "m+e"),
            ("postgres://h/app?user=her", "her"),
        ] {
            let options: sqlx::postgres::PgConnectOptions =
                with(url, &[("PGUSER", "o s")]).unwrap().urls[0].parse().unwrap();
            assert_eq!(options.get_username(), user, "{url}");
        }
    }

    #[test]
    fn invalid_values_are_refused() {
        for query in ["host=a,b,c&port=1,2", "connect_timeout=1s", "target_session_attrs=writer"] {
            assert!(with(&format!("postgres:///?{query}"), &[]).is_err(), "{query}");
        }
    }

    #[test]
    fn a_protection_is_never_ignored() {
        for query in ["channel_binding=require", "require_auth=scram-sha-256", "ssl_min_protocol_version=TLSv1.3"] {
            let error = with(&format!("postgres://h?{query}"), &[]).unwrap_err();
            assert!(error.to_string().contains(query.split('=').next().unwrap()), "{error}");
        }
        assert!(with("postgres://h", &[("PGGSSENCMODE", "require")]).is_err());
        assert!(with("postgres://h", &[("PGSSLMODE", "verify_full")]).is_err());
        assert!(with("postgres://h?channel_binding=prefer", &[("PGCHANNELBINDING", "require")]).is_ok());
    }

    #[test]
    fn the_driver_gets_no_unknown_parameter_that_it_could_log() {
        let dsn = with("postgres:///?sslpassword=secret&options%5Bjit%5D=off", &[]).unwrap();
        assert_eq!(
            (dsn.urls, dsn.ignored),
            (vec!["postgres:///?options%5Bjit%5D=off".into()], vec!["sslpassword".into()])
        );
    }
}
