//! The HTTP server for `/metrics` and `/healthz`. Both routes are read-only and expose no credentials.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener as StdListener};
use std::thread;
use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::routing::get;
use tokio::net::TcpListener;

use crate::metrics::{Recorder, RecorderError};

/// The interval between attempts to bind an address that is in use.
const BIND_INTERVAL: Duration = Duration::from_secs(2);

/// The server could not be started.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    #[error("could not listen on {address} for /metrics and /healthz")]
    Listen { address: SocketAddr, source: io::Error },
    #[error("could not start a thread for /metrics and /healthz")]
    Thread(#[source] io::Error),
    #[error(transparent)]
    Recorder(#[from] RecorderError),
}

/// The response of `/healthz`.
pub struct Health {
    /// Selects status 200 if true, and 503 otherwise.
    pub is_healthy: bool,
    pub content_type: &'static str,
    pub body: String,
}

/// What to do if another process is listening on the address.
#[derive(Clone, Copy)]
pub enum IfInUse {
    Fail,
    /// Log an error that names the address's setting, and keep trying in the background.
    Retry {
        setting: &'static str,
    },
}

/// Serves on a separate thread until the process exits, and returns the address with its actual port. `health` is
/// called for each request to `/healthz` and must not block.
pub fn start(
    mut address: SocketAddr,
    if_in_use: IfInUse,
    recorder: Recorder,
    health: impl Fn() -> Health + Clone + Send + Sync + 'static,
) -> Result<SocketAddr, HttpError> {
    let failed = move |source| HttpError::Listen { address, source };
    let listener = match (StdListener::bind(address), if_in_use) {
        (Ok(listener), _) => {
            listener.set_nonblocking(true).map_err(failed)?;
            address = listener.local_addr().map_err(failed)?;
            Some(listener)
        }
        (Err(error), IfInUse::Retry { setting }) if error.kind() == ErrorKind::AddrInUse => {
            tracing::error!(%address, "the address of /metrics and /healthz is in use; stop the other program or change {setting}");
            None
        }
        (Err(error), _) => return Err(failed(error)),
    };
    let render =
        move || async move { ([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], recorder.render()) };
    let check = move || async move {
        let Health { is_healthy, content_type, body } = health();
        let status = if is_healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        (status, [(CONTENT_TYPE, content_type)], body)
    };
    let router = Router::new().route("/metrics", get(render)).route("/healthz", get(check));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(HttpError::Thread)?;
    let run = move || {
        if let Err(error) = runtime.block_on(serve(listener, address, router)) {
            tracing::error!(%error, "/metrics and /healthz stopped");
        }
    };
    thread::Builder::new().name("http".to_owned()).spawn(run).map_err(HttpError::Thread)?;
    Ok(address)
}

async fn serve(listener: Option<StdListener>, address: SocketAddr, router: Router) -> io::Result<()> {
    let listener = match listener {
        Some(listener) => TcpListener::from_std(listener)?,
        None => bind_when_free(address).await?,
    };
    tracing::info!(%address, "/metrics and /healthz are up");
    axum::serve(listener, router).await
}

async fn bind_when_free(address: SocketAddr) -> io::Result<TcpListener> {
    loop {
        match TcpListener::bind(address).await {
            Err(error) if error.kind() == ErrorKind::AddrInUse => tokio::time::sleep(BIND_INTERVAL).await,
            bound => return bound,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpStream;
    use std::sync::LazyLock;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;
    use crate::metrics::{Described, Metrics};

    static RECORDER: LazyLock<Recorder> = LazyLock::new(|| {
        let histograms: &[Described] = &[("commit_seconds", &[], "Duration of commits")];
        Metrics { counters: &[], gauges: &[], histograms, buckets: &[0.5] }.install().unwrap()
    });

    fn health(is_healthy: bool) -> Health {
        Health { is_healthy, content_type: "application/json", body: is_healthy.to_string() }
    }

    fn get(address: SocketAddr, path: &str) -> String {
        let mut stream = TcpStream::connect(address).unwrap();
        write!(stream, "GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response
    }

    #[test]
    fn health_and_metrics_are_served() {
        static IS_HEALTHY: AtomicBool = AtomicBool::new(true);
        let check = || health(IS_HEALTHY.load(Ordering::Relaxed));
        let address = start(([127, 0, 0, 1], 0).into(), IfInUse::Fail, RECORDER.clone(), check).unwrap();
        ::metrics::histogram!("commit_seconds").record(0.1);

        let response = get(address, "/healthz");
        assert!(response.starts_with("HTTP/1.1 200") && response.contains("application/json"), "{response}");
        IS_HEALTHY.store(false, Ordering::Relaxed);
        let response = get(address, "/healthz");
        assert!(response.starts_with("HTTP/1.1 503") && response.ends_with("false"), "{response}");
        let response = get(address, "/metrics");
        assert!(response.contains(r#"commit_seconds_bucket{le="0.5"} 1"#), "{response}");
        assert!(response.contains("# HELP commit_seconds Duration of commits"), "{response}");
    }

    #[test]
    fn an_address_in_use_fails_or_is_retried() {
        let other = StdListener::bind(("127.0.0.1", 0)).unwrap();
        let address = other.local_addr().unwrap();
        let try_start = |if_in_use| start(address, if_in_use, RECORDER.clone(), || health(true));
        assert!(matches!(try_start(IfInUse::Fail), Err(HttpError::Listen { .. })));
        try_start(IfInUse::Retry { setting: "listen" }).unwrap();
        drop(other);
        // Poll by binding, because a connection to a free port may connect to itself.
        while StdListener::bind(address).is_ok() {
            thread::sleep(Duration::from_millis(50));
        }
        assert!(get(address, "/healthz").starts_with("HTTP/1.1 200"));
    }
}
