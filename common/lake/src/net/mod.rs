//! HTTP clients and cloud credentials, which the object store and the REST catalog share.
//!
//! Every client is built here, so that private certificate authorities and proxies apply to all of them alike.

pub(crate) mod credential;
pub(crate) mod identity;
pub(crate) mod outage;
pub(crate) mod service;

use std::error::Error;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use backon::ExponentialBuilder;
use reqwest::{Certificate, NoProxy, Proxy};

pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a request may wait for the start of its response, and then for each further piece of it.
const READ_TIMEOUT: Duration = Duration::from_secs(120);
/// This is shorter than the idle timeout of common proxies, so that a request rarely picks a closing connection.
const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(15);
const TCP_KEEPALIVE: Duration = Duration::from_secs(30);
/// Hosts that mean something else to a proxy: this machine, and the metadata services of the clouds.
const NEVER_PROXIED: &str = "localhost,127.0.0.1,::1,169.254.0.0/16,fd00:ec2::/32,metadata.google.internal";

/// Selects the timeouts and retry limits of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Profile {
    /// A statement is waiting, so an outage is reported within seconds.
    Interactive,
    /// The compactor loses a lot of work when a request fails, so it waits longer.
    Batch,
}

/// An HTTP client that is built on first use, since a lake in a local directory never needs one.
#[derive(Debug)]
pub(crate) struct Http {
    client: LazyLock<Result<reqwest::Client, String>>,
    /// Only the engine has this, because nobody waits for the other programs.
    outages: Option<outage::Outages>,
}

impl Http {
    pub fn new(profile: Profile) -> Self {
        Self {
            client: LazyLock::new(|| {
                build().map_err(|e| format!("invalid proxy or TLS configuration: {}", root_cause(&e)))
            }),
            outages: (profile == Profile::Interactive).then(Default::default),
        }
    }

    /// Returns what is known about the availability of the server of a URI.
    pub fn server(&self, uri: &http::Uri) -> Option<Arc<outage::Server>> {
        self.outages.as_ref()?.server(uri)
    }

    pub fn is_down(&self, uri: &http::Uri) -> bool {
        self.server(uri).is_some_and(|server| server.is_down() || server.is_failing())
    }

    pub fn client(&self) -> Result<&reqwest::Client, String> {
        self.client.as_ref().map_err(String::clone)
    }
}

fn either_case(name: &str) -> Option<String> {
    variable(name).or_else(|| variable(&name.to_uppercase()))
}

fn build() -> reqwest::Result<reqwest::Client> {
    let mut builder = reqwest::Client::builder()
        .user_agent(concat!("coldfront/", env!("CARGO_PKG_VERSION")))
        .http1_only()
        .redirect(reqwest::redirect::Policy::none())
        .connect_timeout(CONNECT_TIMEOUT)
        .read_timeout(READ_TIMEOUT)
        .pool_idle_timeout(POOL_IDLE_TIMEOUT)
        .tcp_keepalive(TCP_KEEPALIVE)
        .tls_built_in_native_certs(false)
        .no_proxy();
    for certificate in SYSTEM_CERTIFICATES.iter() {
        builder = builder.add_root_certificate(certificate.clone());
    }
    let excluded = either_case("no_proxy").unwrap_or_default();
    if excluded.trim() != "*" {
        let proxies = [
            either_case("https_proxy").map(Proxy::https),
            either_case("http_proxy").map(Proxy::http),
            either_case("all_proxy").map(Proxy::all),
        ];
        for proxy in proxies.into_iter().flatten() {
            builder = builder.proxy(proxy?.no_proxy(NoProxy::from_string(&format!("{NEVER_PROXIED},{excluded}"))));
        }
    }
    builder.build()
}

/// The system's root certificates, or those in `SSL_CERT_FILE` and `SSL_CERT_DIR`. They are trusted in addition to the
/// built-in public roots, and are read only once because that takes longer than most requests.
static SYSTEM_CERTIFICATES: LazyLock<Vec<Certificate>> = LazyLock::new(|| {
    let found = rustls_native_certs::load_native_certs();
    for error in found.errors {
        tracing::warn!(%error, "could not read CA certificates");
    }
    let valid = found.certs.into_iter().filter(|der| rustls::RootCertStore::empty().add(der.clone()).is_ok());
    valid.filter_map(|der| Certificate::from_der(&der).ok()).collect()
});

/// Returns an environment variable, unless it is unset or empty.
pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Iterates over an error and its causes, outermost first.
pub(crate) fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

/// Returns the innermost cause of an error, worded to fit into a sentence. The outer layers only repeat it.
pub(crate) fn root_cause(error: &(dyn Error + 'static)) -> String {
    let text = causes(error).last().unwrap_or(error).to_string();
    match text.split_once(" (os error") {
        Some((message, _)) => message.to_lowercase(),
        None => text,
    }
}

/// Returns the `host:port` of a URL.
pub(crate) fn address(url: &reqwest::Url) -> String {
    format!("{}:{}", url.host_str().unwrap_or_default(), url.port_or_known_default().unwrap_or_default())
}

/// Describes pauses that double up to a limit. They never run out, because a deadline ends the attempts.
pub(crate) const fn doubling(first: Duration, longest: Duration) -> ExponentialBuilder {
    ExponentialBuilder::new().with_min_delay(first).with_max_delay(longest).without_max_times()
}

/// Reads a `Retry-After` header, which holds either seconds or a date.
pub(crate) fn retry_after(headers: &http::HeaderMap) -> Option<Duration> {
    let text = headers.get(http::header::RETRY_AFTER)?.to_str().ok()?.trim();
    text.parse().ok().map(Duration::from_secs).or_else(|| {
        let date = chrono::DateTime::parse_from_rfc2822(text).ok()?;
        Some((date.to_utc() - chrono::Utc::now()).to_std().unwrap_or_default())
    })
}
