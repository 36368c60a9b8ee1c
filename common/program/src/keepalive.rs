//! Adds TCP keepalive to remote database connections.
//!
//! The driver does not enable keepalive. If the server disappears, or a firewall drops a connection that is idle during
//! a long statement, the program would wait forever. This module therefore opens the TCP connection itself and relays
//! it to a Unix socket for the driver.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use sqlx::postgres::PgConnectOptions;
use tokio::net::{TcpStream, UnixListener};

/// Probes start after this idle time, and the connection fails after [`PROBES`] unanswered ones.
const IDLE_TIME: Duration = Duration::from_secs(60);
const PROBE_INTERVAL: Duration = Duration::from_secs(15);
const PROBES: u32 = 4;
/// How long sent data may remain unacknowledged (`TCP_USER_TIMEOUT`).
const USER_TIMEOUT: Duration = Duration::from_secs(120);

/// Starts a relay and returns the options for connecting through it, or `None` if the server is local.
pub async fn relay(options: &PgConnectOptions) -> io::Result<Option<PgConnectOptions>> {
    let host = options.get_host().trim_matches(['[', ']']);
    if options.get_socket().is_some() || host.starts_with('/') || is_local(host) {
        return Ok(None);
    }
    let mut server = connect(host, options.get_port()).await?;
    let directory = tempfile::tempdir()?;
    let listener = UnixListener::bind(directory.path().join(format!(".s.PGSQL.{}", options.get_port())))?;
    let through = options.clone().socket(directory.path());
    tokio::spawn(async move {
        let driver = listener.accept().await;
        drop((listener, directory));
        if let Ok((mut driver, _)) = driver {
            // Closing either side closes the other, and the driver reports the error.
            let _ = tokio::io::copy_bidirectional(&mut driver, &mut server).await;
        }
    });
    Ok(Some(through))
}

fn is_local(host: &str) -> bool {
    host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    let server = TcpStream::connect((host, port)).await?;
    server.set_nodelay(true)?;
    let socket = SockRef::from(&server);
    socket.set_tcp_keepalive(
        &TcpKeepalive::new().with_time(IDLE_TIME).with_interval(PROBE_INTERVAL).with_retries(PROBES),
    )?;
    socket.set_tcp_user_timeout(Some(USER_TIMEOUT))?;
    Ok(server)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn keepalive_is_enabled() {
        let listener = tokio::net::TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let server = connect("127.0.0.1", listener.local_addr().unwrap().port()).await.unwrap();
        let socket = SockRef::from(&server);
        assert!(socket.keepalive().unwrap());
        assert_eq!(
            (socket.tcp_keepalive_time().unwrap(), socket.tcp_keepalive_retries().unwrap()),
            (IDLE_TIME, PROBES)
        );
    }

    #[tokio::test]
    async fn a_server_on_this_machine_needs_no_relay() {
        for host in ["localhost", "127.0.0.1", "::1", "[::1]", "/run/postgresql"] {
            assert!(relay(&PgConnectOptions::new_without_pgpass().host(host)).await.unwrap().is_none(), "{host}");
        }
    }
}
