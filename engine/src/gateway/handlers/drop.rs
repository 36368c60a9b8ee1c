//! `DELETE …/tables/{table}` is forwarded. If the session requested a purge, that overrides DuckDB's parameter.

use axum::body::Body;
use axum::http::Response;

use super::ClientRequest;
use super::forward::forward;
use crate::gateway::api::target::Route;
use crate::gateway::registry::Entry;

const PURGE: &str = "purgeRequested";

pub async fn drop(
    entry: &Entry,
    route: &Route,
    namespace: &[String],
    table: &str,
    mut incoming: ClientRequest,
) -> Response<Body> {
    if entry.purges.has(namespace, table) {
        incoming.path_and_query = with_purge(&incoming.path_and_query);
    }
    let response = forward(entry, route, incoming).await;
    entry.upstream.client().acknowledged.dropped(namespace, table);
    response
}

fn with_purge(path_and_query: &str) -> String {
    let (path, query) = path_and_query.split_once('?').unwrap_or((path_and_query, ""));
    let purge = format!("{PURGE}=true");
    let others = query.split('&').filter(|part| !part.is_empty() && part.split('=').next() != Some(PURGE));
    format!("{path}?{}", others.chain([purge.as_str()]).collect::<Vec<_>>().join("&"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_purge_is_asked_for_once() {
        for (incoming, sent) in [
            ("/v1/t", "/v1/t?purgeRequested=true"),
            ("/v1/t?purgeRequested=false", "/v1/t?purgeRequested=true"),
            ("/v1/t?a=%20&purgeRequested=false&b", "/v1/t?a=%20&b&purgeRequested=true"),
        ] {
            assert_eq!(with_purge(incoming), sent);
        }
    }
}
