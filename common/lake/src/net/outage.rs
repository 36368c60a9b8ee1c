//! Remembers which servers are down, so that statements fail quickly instead of filling the application's connection pool.
//!
//! * A server that **refuses** connections is still asked by every request, because that costs no time. The requests are
//!   only not repeated.
//! * If a request is slow, a probe tells a slow server from a **silent** one. While the server is silent, only probes are
//!   sent to it, and reads that are in flight fail. Writes keep waiting, because they may yet be applied.
//! * A server that keeps **failing** with 5xx, as a proxy without its backend does, is treated like one that refuses. One
//!   that asks for patience is not failing.
//!
//! Any other response ends an outage.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use reqwest::Client;
use tokio::sync::watch;
use tokio::time::{Instant, interval, sleep, timeout};

/// Requests are repeated for this long after the first refusal, which covers a quick restart.
const RESTART_TIME: Duration = Duration::from_secs(2);
/// The same holds after the first of an unbroken series of failures.
const FAILING_TIME: Duration = Duration::from_secs(10);
/// Refusals and failures that are further apart belong to different outages.
const REFUSAL_MEMORY: Duration = Duration::from_secs(5);
/// How long a request waits before the server is probed, and how long the probe waits.
const PATIENCE: Duration = Duration::from_secs(5);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a request waits for a silent server to answer a probe, as it does at once if it has just come back.
const GRACE: Duration = Duration::from_millis(100);
/// The probes end, and the outage is forgotten, if there has been no request for this long.
const PROBING_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
#[error("it has answered no request for {0} s")]
pub struct Silent(u64);

/// The servers of one HTTP client, by their origin.
#[derive(Debug, Default)]
pub struct Outages(Mutex<HashMap<String, Arc<Server>>>);

impl Outages {
    pub fn server(&self, uri: &http::Uri) -> Option<Arc<Server>> {
        let origin = format!("{}://{}/", uri.scheme()?, uri.authority()?);
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let new = |origin: &String| Arc::new(Server { origin: origin.clone(), state: watch::Sender::default() });
        Some(all.entry(origin).or_insert_with_key(new).clone())
    }
}

#[derive(Debug)]
pub struct Server {
    origin: String,
    /// Notifies only of changes to `silent_since`.
    state: watch::Sender<State>,
}

#[derive(Debug, Default)]
struct State {
    asked_at: Option<Instant>,
    answered_at: Option<Instant>,
    /// The first and the latest failure to connect since then.
    refused: Option<(Instant, Instant)>,
    /// The first and the latest of an unbroken series of failures.
    failed: Option<(Instant, Instant)>,
    silent_since: Option<Instant>,
    is_probed: bool,
}

/// Returns the start of a series of refusals or failures, unless it has ended.
fn start_of(series: Option<(Instant, Instant)>) -> Option<Instant> {
    series.filter(|(_, latest)| latest.elapsed() < REFUSAL_MEMORY).map(|(first, _)| first)
}

impl Server {
    /// Records a response. `is_busy` says that it asks for the request to be sent again later.
    pub fn note_status(&self, status: http::StatusCode, is_busy: bool) {
        // Statuses from 520 on are those of proxies.
        let (has_failed, now) = (!is_busy && matches!(status.as_u16(), 500 | 502..=504 | 520..), Instant::now());
        self.update(|state| state.failed = has_failed.then_some((start_of(state.failed).unwrap_or(now), now)));
    }

    /// Whether it is pointless to repeat a request that the server has answered with a failure.
    pub fn is_failing(&self) -> bool {
        start_of(self.state.borrow().failed).is_some_and(|first| first.elapsed() > FAILING_TIME)
    }

    /// Whether it is pointless to repeat a request that could not be sent.
    pub fn is_down(&self) -> bool {
        let state = self.state.borrow();
        state.silent_since.is_some() || start_of(state.refused).is_some_and(|first| first.elapsed() > RESTART_TIME)
    }

    /// Fails if the server is silent.
    pub async fn admit(&self) -> Result<(), Silent> {
        self.update(|state| state.asked_at = Some(Instant::now()));
        let mut changes = self.state.subscribe();
        let _ = timeout(GRACE, changes.wait_for(|state| state.silent_since.is_none())).await;
        self.silence().map_or(Ok(()), Err)
    }

    /// Waits for the start of a response. `is_unsent` tells whether an error is a failure to connect.
    pub async fn watch<T, E>(
        self: &Arc<Self>,
        client: &Client,
        is_read: bool,
        response: impl Future<Output = Result<T, E>>,
        is_unsent: impl Fn(&E) -> bool,
    ) -> Result<Result<T, E>, Silent> {
        let (began, mut response, mut changes) = (Instant::now(), pin!(response), self.state.subscribe());
        let outcome = loop {
            tokio::select! {
                biased;
                outcome = &mut response => break outcome,
                _ = changes.changed(), if is_read => self.silence().map_or(Ok(()), Err)?,
                () = sleep(PATIENCE) => self.suspect(client),
            }
        };
        match &outcome {
            Ok(_) => self.answered(began),
            // A host that drops packets takes its time.
            Err(error) if is_unsent(error) && began.elapsed() >= super::CONNECT_TIMEOUT => self.suspect(client),
            Err(error) if is_unsent(error) => self.update(|state| {
                state.refused = Some((start_of(state.refused).unwrap_or(began), Instant::now()));
            }),
            Err(_) => {}
        }
        Ok(outcome)
    }

    fn silence(&self) -> Option<Silent> {
        self.state.borrow().silent_since.map(|since| Silent(since.elapsed().as_secs()))
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        self.state.send_if_modified(|state| {
            let before = state.silent_since;
            change(state);
            state.silent_since != before
        });
    }

    fn answered(&self, asked_at: Instant) {
        self.update(|state| {
            // A proxy that takes long to fail does not interrupt the series.
            let goes_on = |(_, latest): &(Instant, Instant)| asked_at < *latest + REFUSAL_MEMORY;
            state.failed = state.failed.filter(goes_on).map(|(first, _)| (first, Instant::now()));
            (state.answered_at, state.refused, state.silent_since) = (Some(Instant::now()), None, None)
        });
    }

    fn suspect(self: &Arc<Self>, client: &Client) {
        let mut was_probed = false;
        self.update(|state| was_probed = std::mem::replace(&mut state.is_probed, true));
        if !was_probed {
            tokio::spawn(self.clone().probe(client.clone()));
        }
    }

    /// Sends probes until anything but a timeout comes of one. They overlap, so that one is always waiting for the server.
    async fn probe(self: Arc<Self>, client: Client) {
        let (began, mut ticks, mut probes) = (Instant::now(), interval(PROBE_INTERVAL), FuturesUnordered::new());
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let is_needed = |state: &State| {
            state.answered_at < Some(began) && state.asked_at.is_some_and(|at| at.elapsed() < PROBING_MAX)
        };
        while is_needed(&self.state.borrow()) {
            tokio::select! {
                _ = ticks.tick() => probes.push(client.head(&self.origin).timeout(PATIENCE).send()),
                Some(outcome) = probes.next() => match outcome {
                    Err(error) if error.is_timeout() => self.update(|state| {
                        if is_needed(state) && began.elapsed() >= PATIENCE {
                            state.silent_since.get_or_insert(began);
                        }
                    }),
                    _ => break,
                },
            }
        }
        self.update(|state| (state.silent_since, state.is_probed) = (None, false));
    }
}
