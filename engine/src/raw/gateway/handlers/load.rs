//! `GET …/tables/{table}` loads a table's current state, and waits if a read replica of the catalog lags behind. It
//! rejects a table whose UUID differs from the one that PostgreSQL expects.

use std::time::Instant;

use axum::body::Body;
use axum::http::{Response, StatusCode};
use coldfront_lake::LakeError;
use coldfront_lake::catalog::TableId;
use coldfront_lake::rest::acknowledged::{CatchingUp, TableVersion};

use super::forward::upstream_request;
use super::{ClientRequest, head, rewrite};
use crate::catalog::problem::ProblemKind;
use crate::catalog::{error_model, table};
use crate::raw::gateway::api::target::Route;
use crate::raw::gateway::registry::Entry;

pub async fn load(entry: &Entry, namespace: Vec<String>, name: String, mut incoming: ClientRequest) -> Response<Body> {
    rewrite::disable_compression(&mut incoming);
    let mut request = match upstream_request(incoming).await {
        Ok(request) => request,
        Err(refusal) => return refusal,
    };
    let key = table::key(&namespace, &name);
    let is_other =
        |shown: Option<&TableVersion>| entry.lake.is_other(&namespace, &name, shown.and_then(TableVersion::uuid));
    let is_behind = |shown: Option<&TableVersion>| entry.lake.is_behind(shown, &namespace, &name);
    if let Some(response) = entry.lake.heads.get(&key) {
        let shown = TableVersion::read(&response);
        // The cached response may be outdated, or describe an earlier table of the same name.
        if !is_behind(shown.as_ref()) && !is_other(shown.as_ref()) {
            return rewrite::finish(Ok((rewrite::json_head(), response)), &head::REWRITE).await;
        }
    }
    let mut catching_up = CatchingUp::default();
    let route = Route::Table { namespace: namespace.clone(), table: name.clone() };
    loop {
        let (again, began) = (Some(request.clone()), Instant::now());
        let response = rewrite::fetch(entry, &route, request, &head::REWRITE).await;
        let shown = response.as_ref().ok().and_then(|(_, bytes)| TableVersion::read(bytes));
        let should_retry = match &response {
            Ok(_) => is_behind(shown.as_ref()),
            Err(refusal) => refusal.status() == StatusCode::NOT_FOUND && is_behind(None),
        };
        request = match again {
            Some(again) if should_retry => again,
            _ if is_other(shown.as_ref()) => {
                return unavailable(entry, ProblemKind::OtherTable, &entry.lake.other_table(&namespace, &name));
            }
            _ => {
                if let Ok((_, response)) = &response {
                    entry.lake.heads.keep(key, began, response);
                }
                return rewrite::finish(response, &head::REWRITE).await;
            }
        };
        if !catching_up.wait().await {
            let (at, what) = (entry.lake.address().to_owned(), TableId { namespace, name }.to_string());
            return unavailable(entry, ProblemKind::Behind, &LakeError::Behind { at, what });
        }
    }
}

fn unavailable(entry: &Entry, kind: ProblemKind, error: &LakeError) -> Response<Body> {
    let text = error.message();
    entry.lake.problems.record(kind, text.clone());
    error_model::error(StatusCode::BAD_GATEWAY, "ServiceUnavailableException", &text)
}
