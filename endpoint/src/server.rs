//! Accepts connections, and limits the memory and the time that each can take.
//!
//! A connection carries one request, so a single deadline also covers clients that are idle or do not read.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::{Body, Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tracing::Instrument;

use crate::api::{self, Api};
use crate::metrics;
use crate::refusal::Refusal;

const HEAD_MAX_BYTES: usize = 16 * 1024;
const BODY_MAX_BYTES: usize = 64 * 1024;
/// Further connections wait in the kernel's queue.
const CONNECTIONS_MAX: u32 = 256;
/// The time for each of the TLS handshake, the head and the body of a request.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The time for an answer, including the wait for a free session.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the rest of a refused request is read. Closing a socket with unread data could discard the response.
const LINGER: Duration = Duration::from_secs(1);
/// How long running requests may take after a signal. The supervisor kills a program after five seconds.
const STOP_GRACE: Duration = Duration::from_secs(2);
/// The pause after a failure to accept a connection, which usually means that no file descriptor is free.
const ACCEPT_PAUSE: Duration = Duration::from_millis(200);

/// Serves until SIGTERM or SIGINT arrives.
pub async fn run(address: SocketAddr, tls: Option<TlsAcceptor>, api: Api) -> io::Result<()> {
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let listener = TcpListener::bind(address)
        .await
        .map_err(|error| io::Error::new(error.kind(), format!("cannot listen on {address}: {error}")))?;
    tracing::info!(address = %listener.local_addr()?, tls = tls.is_some(), "the endpoint is up");
    let free = Arc::new(Semaphore::new(CONNECTIONS_MAX as usize));
    tokio::select! {
        () = accept(listener, &free, tls, Arc::new(api)) => {}
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    let _ = timeout(STOP_GRACE, free.acquire_many(CONNECTIONS_MAX)).await;
    Ok(())
}

async fn accept(listener: TcpListener, free: &Arc<Semaphore>, tls: Option<TlsAcceptor>, api: Arc<Api>) {
    while let Ok(permit) = free.clone().acquire_owned().await {
        let (stream, client) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::error!(%error, "could not accept a connection");
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let served = timeout(CONNECTION_TIMEOUT, serve_connection(stream, tls.clone(), api.clone()));
        let task = async move {
            if let Err(error) = served.await.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                tracing::debug!(%error, "a connection failed");
            }
            drop(permit);
        };
        tokio::spawn(task.instrument(tracing::error_span!("connection", %client)));
    }
}

async fn serve_connection(stream: TcpStream, tls: Option<TlsAcceptor>, api: Arc<Api>) -> io::Result<()> {
    stream.set_nodelay(true)?;
    match tls {
        Some(tls) => serve_http(timeout(RECEIVE_TIMEOUT, tls.accept(stream)).await??, api).await,
        None => serve_http(stream, api).await,
    }
}

async fn serve_http(mut stream: impl AsyncRead + AsyncWrite + Unpin, api: Arc<Api>) -> io::Result<()> {
    let served = http1::Builder::new()
        .keep_alive(false)
        // A client must not free its session by hanging up, because the server's process would still be running.
        .half_close(true)
        .max_header_size(HEAD_MAX_BYTES)
        .timer(TokioTimer::new())
        .header_read_timeout(RECEIVE_TIMEOUT)
        .serve_connection(TokioIo::new(&mut stream), service_fn(move |request| respond(request, api.clone())))
        .await;
    let _ = timeout(LINGER, tokio::io::copy(&mut stream, &mut tokio::io::sink())).await;
    served.map_err(io::Error::other)
}

async fn respond(request: Request<Incoming>, api: Arc<Api>) -> Result<Response<String>, Infallible> {
    let began = Instant::now();
    let (head, body) = request.into_parts();
    let late = |_| Err(Refusal::Unavailable("PostgreSQL did not answer in time: try again".to_owned()));
    let outcome = match receive(body).await {
        Ok(body) => timeout(ANSWER_TIMEOUT, api.answer(&head, &body)).await.unwrap_or_else(late),
        Err(refusal) => Err(refusal),
    };
    let response = outcome.unwrap_or_else(|refusal| api::response(refusal.status(), refusal.body().to_string()));
    tracing::debug!(method = %head.method, path = head.uri.path(), status = response.status().as_u16(), "answered");
    metrics::count_request(response.status(), began.elapsed());
    Ok(response)
}

async fn receive(body: Incoming) -> Result<Bytes, Refusal> {
    let too_large = Refusal::TooLarge { max_bytes: BODY_MAX_BYTES };
    if body.size_hint().lower() > BODY_MAX_BYTES as u64 {
        return Err(too_large);
    }
    match timeout(RECEIVE_TIMEOUT, Limited::new(body, BODY_MAX_BYTES).collect()).await {
        Ok(Ok(whole)) => Ok(whole.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(too_large),
        Ok(Err(_)) => Err(Refusal::BadRequest("the body of the request is incomplete or malformed")),
        Err(_) => Err(Refusal::TooSlow),
    }
}
