//! `GET …/tables/{table}`: the table as it is now, also where the catalog's read replicas lag behind its commits; and no other
//! table of that name than the one that PostgreSQL's relation has.

use std::time::Instant;

use axum::body::Body;
use axum::http::{Response, StatusCode};

use super::Asked;
use super::forward::upstream_request;
use super::{head, rewrite};
use crate::gateway::acknowledged::{CatchingUp, Shown};
use crate::gateway::api::error_model;
use crate::gateway::api::target::Route;
use crate::gateway::client::{ClientError, table_name};
use crate::gateway::problem::ProblemKind;
use crate::gateway::registry::Entry;
use crate::gateway::table;

pub async fn load(entry: &Entry, namespace: Vec<String>, name: String, mut asked: Asked) -> Response<Body> {
    rewrite::ask_for_plain_text(&mut asked);
    let mut request = match upstream_request(asked).await {
        Ok(request) => request,
        Err(refusal) => return refusal,
    };
    let key = table::key(&namespace, &name);
    let known_as = entry.plain(&namespace);
    let is_other = |shown: Option<&Shown>| entry.is_other(&known_as, &name, shown.and_then(Shown::uuid));
    let is_behind = |shown: Option<&Shown>| entry.is_behind(shown, &namespace, &name);
    if let Some(answer) = entry.heads.get(&key) {
        let shown = Shown::read(&answer);
        // Another table may have been there until lately.
        if !is_behind(shown.as_ref()) && !is_other(shown.as_ref()) {
            return rewrite::finish(Ok((rewrite::json_head(), answer)), &head::REWRITE).await;
        }
    }
    let mut catching_up = CatchingUp::default();
    let route = Route::Table { namespace: namespace.clone(), table: name.clone() };
    loop {
        let (again, began) = (request.copy(), Instant::now());
        let answer = rewrite::fetch(entry, &route, request, &head::REWRITE).await;
        let shown = answer.as_ref().ok().and_then(|(_, bytes)| Shown::read(bytes));
        let asks_again = match &answer {
            Ok(_) => is_behind(shown.as_ref()),
            Err(refusal) => refusal.status() == StatusCode::NOT_FOUND && is_behind(None),
        };
        request = match again {
            Some(again) if asks_again => again,
            _ if is_other(shown.as_ref()) => {
                return unavailable(entry, ProblemKind::OtherTable, &entry.other_table(&known_as, &name));
            }
            _ => {
                if let Ok((_, answer)) = &answer {
                    entry.heads.keep(key, began, answer);
                }
                return rewrite::finish(answer, &head::REWRITE).await;
            }
        };
        if !catching_up.wait().await {
            let namespace: Vec<&str> = namespace.iter().map(String::as_str).collect();
            let (at, what) = (entry.upstream.address().to_owned(), table_name(&namespace, &name));
            return unavailable(entry, ProblemKind::Behind, &ClientError::Behind { at, what });
        }
    }
}

fn unavailable(entry: &Entry, kind: ProblemKind, error: &ClientError) -> Response<Body> {
    let text = error.to_string();
    entry.problems.record(kind, text.clone());
    error_model::error(StatusCode::BAD_GATEWAY, "ServiceUnavailableException", &text)
}
