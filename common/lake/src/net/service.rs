//! Sends the requests of `object_store` with our HTTP client.
//!
//! `object_store` has its own adapter, but for another version of `reqwest` than the one that the `iceberg` crate uses.

use std::error::Error;
use std::io;

use async_trait::async_trait;
use http_body_util::BodyExt;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};

use super::causes;

/// Sends a request once, and returns as soon as the response has begun.
pub(crate) async fn send(client: &reqwest::Client, request: HttpRequest) -> Result<HttpResponse, HttpError> {
    let request = reqwest::Request::try_from(request.map(reqwest::Body::wrap)).map_err(classified)?;
    let response = http::Response::from(client.execute(request).await.map_err(classified)?);
    Ok(response.map(|body| HttpResponseBody::new(body.map_err(classified))))
}

/// The URL is removed, because its query may hold a credential.
fn classified(error: reqwest::Error) -> HttpError {
    HttpError::new(kind_of(&error), error.without_url())
}

/// `object_store` decides by the kind whether it repeats a request: always after `Connect` and `Request`, and after
/// `Timeout` and `Interrupted` if the request is idempotent.
fn kind_of(error: &reqwest::Error) -> HttpErrorKind {
    if error.is_builder() {
        HttpErrorKind::InvalidRequest
    } else if error.is_timeout() {
        HttpErrorKind::Timeout
    } else if error.is_connect() {
        HttpErrorKind::Connect
    } else {
        causes(error).find_map(kind_of_cause).unwrap_or(HttpErrorKind::Unknown)
    }
}

fn kind_of_cause(cause: &(dyn Error + 'static)) -> Option<HttpErrorKind> {
    if let Some(error) = cause.downcast_ref::<hyper::Error>() {
        // These occur when the server closes an idle connection just as it is taken from the pool.
        let was_closed = error.is_closed() || error.is_incomplete_message() || error.is_body_write_aborted();
        return was_closed.then_some(HttpErrorKind::Request);
    }
    match cause.downcast_ref::<io::Error>()?.kind() {
        io::ErrorKind::ConnectionAborted
        | io::ErrorKind::ConnectionReset
        | io::ErrorKind::BrokenPipe
        | io::ErrorKind::UnexpectedEof => Some(HttpErrorKind::Interrupted),
        _ => None,
    }
}

/// Gives `object_store` a client that does nothing but [`send`].
#[derive(Debug, Clone)]
pub(crate) struct Connector(pub reqwest::Client);

#[async_trait]
impl HttpService for Connector {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        send(&self.0, request).await
    }
}

impl HttpConnector for Connector {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Read, Write};
    use std::net::TcpListener;
    use std::thread;

    use bytes::Bytes;
    use object_store::PutPayload;

    use super::*;

    const BODY: &str = "two parts";

    /// Uploads to a server that reads one request, sends `reply` and closes the connection. Returns that request too.
    fn exchange(reply: &'static str) -> (Result<Bytes, HttpError>, String) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let server = thread::spawn(move || {
            let mut stream = BufReader::new(listener.accept().unwrap().0);
            let mut request = String::new();
            while !request.ends_with("\r\n\r\n") {
                assert!(stream.read_line(&mut request).unwrap() > 0);
            }
            stream.by_ref().take(BODY.len() as u64).read_to_string(&mut request).unwrap();
            stream.get_mut().write_all(reply.as_bytes()).unwrap();
            request
        });
        (upload(port), server.join().unwrap())
    }

    fn upload(port: u16) -> Result<Bytes, HttpError> {
        let payload = PutPayload::from_iter([Bytes::from(&BODY[..3]), Bytes::from(&BODY[3..])]);
        let request = http::Request::put(format!("http://127.0.0.1:{port}/key?sig=secret")).body(payload.into());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let client = crate::net::build().unwrap();
            send(&client, request.unwrap()).await?.into_body().bytes().await
        })
    }

    #[test]
    fn an_upload_in_parts_is_sent_with_its_length() {
        let (response, request) = exchange("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok");
        assert_eq!(response.unwrap(), "ok");
        assert!(request.contains("content-length: 9\r\n") && request.ends_with(BODY), "{request}");
    }

    #[test]
    fn failures_have_the_kind_that_decides_on_a_retry_and_no_credential() {
        for (outcome, kind) in [
            // Nothing can listen on this port.
            (upload(0), HttpErrorKind::Connect),
            (exchange("").0, HttpErrorKind::Request),
            (exchange("HTTP/1.1 200 OK\r\ncontent-length: 20\r\n\r\nshort").0, HttpErrorKind::Interrupted),
            (exchange("not HTTP\r\n\r\n").0, HttpErrorKind::Unknown),
        ] {
            let error = outcome.unwrap_err();
            assert_eq!(error.kind(), kind, "{error:?}");
            assert!(!format!("{error} {error:?}").contains("secret"));
        }
    }
}
