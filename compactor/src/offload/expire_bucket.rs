//! `expire-bucket` removes the objects that no server and no retained backup needs. Nothing else ever removes one.
//!
//! A run states the horizon of its own server, and [`retention`] decides from those of all servers. Whatever cannot be read
//! or understood ends the work on a bucket before anything has been removed, and is an error. A server that may be a copy
//! only states its horizon. `extension/sql/offload/horizon.sql` decides when the arguments of a run take effect.

use std::collections::BTreeMap;
use std::sync::Arc;

use chrono::{DateTime, NaiveDate, NaiveTime};
use clap::Args;
use coldfront_core::frame::{Lake, Storage};
use coldfront_core::offload::Expiry;
use coldfront_core::sqlstate::{DATA_CORRUPTED, NOT_IN_PREREQUISITE_STATE};
use coldfront_lake::Profile;
use coldfront_lake::metadata::now_ms;
use coldfront_lake::offload::layout::{Entry, Kind};
use coldfront_lake::offload::lists::{Bucket, List};
use coldfront_lake::offload::retention::{self, Census, Kept};
use coldfront_lake::store::Stores;
use coldfront_program::progress::Progress;
use coldfront_program::{bucket_lists, output};
use futures::{StreamExt, TryStreamExt};
use indicatif::HumanBytes;
use serde::Deserialize;
use sqlx::{Connection, PgConnection};

use crate::db::During;
use crate::error::{Error, Result};
use crate::settings::Settings;
use crate::{db, failpoint, lake};

const EXAMPLES: &str = "\
Examples:
  coldfront-compactor expire-bucket --oldest-backup 2026-12-01 --dry-run
  coldfront-compactor expire-bucket --oldest-backup 2026-12-01 --keep-at 2026-01-01

A run gives up only what a run at least three days before it has given up too.

The key that may delete comes from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or from
AZURE_STORAGE_CONNECTION_STRING. Without them, the command uses the database's credentials.";

const CONCURRENT_LISTS: usize = 8;
const SILENCE_MS: i64 = 7 * retention::DAY_MS;
const REMOVE_BATCH: usize = 1000;

#[derive(Debug, Clone, Args)]
#[command(after_help = EXAMPLES)]
pub struct ExpireBucket {
    /// Day on which the oldest backup of this server began (YYYY-MM-DD); everything from then on stays restorable
    #[arg(long, value_parser = parse_day)]
    oldest_backup: NaiveDate,
    /// Also keep the backups of this earlier day; can be repeated, and later runs remember it
    #[arg(long, value_parser = parse_day)]
    keep_at: Vec<NaiveDate>,
    /// Give up a day that an earlier run has kept; can be repeated
    #[arg(long, value_parser = parse_day)]
    release: Vec<NaiveDate>,
    /// Expire only this bucket [default: all that the database has named]
    #[arg(long)]
    bucket: Option<String>,
    /// Stop visiting a former bucket that is gone; can be repeated, and later runs remember it
    #[arg(long)]
    forget: Vec<String>,
    /// Apply the dates without waiting for a later run to confirm them; do not use this in a job
    #[arg(long)]
    at_once: bool,
    /// List the objects that would be removed without removing them
    #[arg(long)]
    dry_run: bool,
}

/// The result of `coldfront._state_horizon()` for one bucket.
#[derive(Deserialize)]
struct Statement {
    url: String,
    server: String,
    /// `ran_at_ms` is the server's time, which the keys of the objects have too.
    horizon: Expiry,
    /// The standby or the slot that needs an earlier time than the oldest backup.
    standby: Option<String>,
    has_left: bool,
    /// Whether earlier runs have given up all that this one does.
    is_confirmed: bool,
    would_notice_clone: bool,
    /// Why this server may be a copy, and how to decide that.
    doubt: Option<[String; 2]>,
}

/// Also accepts a timestamp, as backup tools print it. The time of day is covered by the slack of [`retention`].
fn parse_day(text: &str) -> Result<NaiveDate, String> {
    let day = text.trim().split([' ', 'T']).next().filter(|day| day.find('-') == Some(4));
    day.and_then(|day| day.parse().ok()).ok_or_else(|| "expected a date such as 2026-12-01".to_owned())
}

fn start_ms(day: &NaiveDate) -> i64 {
    day.and_time(NaiveTime::MIN).and_utc().timestamp_millis()
}

fn day_of(time_ms: i64) -> NaiveDate {
    DateTime::from_timestamp_millis(time_ms).unwrap_or_default().date_naive()
}

/// Removes the objects of published tables that the server's own key could not. No backup needs them.
async fn remove_published(
    connection: &mut PgConnection,
    stores: &Stores,
    bucket: Option<&str>,
    is_dry_run: bool,
) -> Result<()> {
    let query = sqlx::query_scalar("SELECT coldfront._undeletable_objects($1)").bind(bucket);
    let urls: Vec<String> = query.fetch_all(&mut *connection).await.during("looking for published objects")?;
    if is_dry_run {
        urls.iter().for_each(output::line);
    } else if !urls.is_empty() {
        stores.remove_all(&urls).await?;
        output::line(format!("removed {} objects that published tables no longer need", urls.len()));
        let refresh = sqlx::query("SELECT coldfront._retry_removals()");
        refresh.execute(connection).await.during("asking for a refresh of the published tables")?;
    }
    Ok(())
}

pub async fn run(args: &ExpireBucket, settings: &Settings) -> Result<()> {
    let mut connection = db::connect(settings).await?;
    let query = sqlx::query_scalar("SELECT coldfront._unix_ms(now())");
    let server_ms: i64 = query.fetch_one(&mut connection).await.during("reading the server's time")?;
    // The keys of the objects have the server's time.
    let is_in_future = |day: &&NaiveDate| start_ms(day) > server_ms.min(now_ms()) + retention::DAY_MS;
    if let Some(day) = args.keep_at.iter().chain([&args.oldest_backup]).find(is_in_future) {
        return Err(Error::usage(format!("{day} cannot be the day of a backup, because it is in the future")));
    }
    if let Some(day) = args.release.iter().find(|day| args.keep_at.contains(day)) {
        return Err(Error::usage(format!("{day} cannot be both kept and released")));
    }
    let lake = with_own_key(lake::settings::read(&mut connection, false).await?);
    let wanted = args.bucket.as_deref().map(|url| url.trim_end_matches('/'));
    if !lake.buckets.iter().any(|url| wanted.is_none_or(|wanted| wanted == url)) {
        let which = wanted.unwrap_or("a bucket");
        return Err(Error::usage(format!("this database has never offloaded to {which}; see coldfront.buckets")));
    }
    if let Some(url) = args.forget.iter().find(|url| !lake.buckets.iter().any(|it| it == url.trim_end_matches('/'))) {
        return Err(Error::usage(format!("this database has never offloaded to {url}; see coldfront.buckets")));
    }
    let stores = Arc::new(Stores::new(&lake, Profile::Batch));
    let mut outcome = remove_published(&mut connection, &stores, wanted, args.dry_run).await;
    for statement in state_horizon(&mut connection, wanted, args).await? {
        let url = statement.url.as_str();
        let result = expire(&mut connection, &Bucket { stores: &stores, url }, &statement, args).await;
        if result.is_err() && statement.has_left {
            tracing::warn!(bucket = url, "this server no longer uses the bucket; if it is gone, pass it to --forget");
        }
        match result {
            Err(error) if outcome.is_err() => tracing::error!(bucket = url, "{error}"),
            result => outcome = outcome.and(result),
        }
    }
    outcome
}

/// Records the kept days in the database, so that a bucket which is unreachable now learns them from a later run.
async fn state_horizon(
    connection: &mut PgConnection,
    url: Option<&str>,
    args: &ExpireBucket,
) -> Result<Vec<Statement>> {
    let doing = "recording which backups this server keeps";
    sqlx::query("SET default_transaction_read_only = off").execute(&mut *connection).await.during(doing)?;
    if !args.dry_run {
        bucket_lists::renew(connection).await?;
    }
    let times_ms = |days: &[NaiveDate]| days.iter().map(start_ms).collect::<Vec<_>>();
    let mut transaction = connection.begin().await.during(doing)?;
    for url in &args.forget {
        let forget = sqlx::query("SELECT coldfront._forget_bucket($1)").bind(url.trim_end_matches('/'));
        forget.execute(&mut *transaction).await.during(format!("forgetting {url}"))?;
    }
    let query = sqlx::query_scalar::<_, String>("SELECT coldfront._state_horizon($1, $2, $3, $4, $5)::text");
    let query = query.bind(url).bind(start_ms(&args.oldest_backup)).bind(times_ms(&args.keep_at));
    let query = query.bind(times_ms(&args.release)).bind(args.at_once);
    let texts = query.fetch_all(&mut *transaction).await.during(doing)?;
    let ended = if args.dry_run { transaction.rollback().await } else { transaction.commit().await };
    ended.during(doing)?;
    let invalid = |error| Error::Refused(format!("the server's horizon is invalid: {error}"));
    texts.iter().map(|text| serde_json::from_str(text).map_err(invalid)).collect()
}

/// Asks the server, because a backup job runs as another user or on another machine.
async fn needed_by_server(connection: &mut PgConnection, url: &str) -> Result<List> {
    let query = sqlx::query_scalar::<_, String>("SELECT coldfront._needed_objects($1)::text").bind(url);
    let text = query.fetch_one(connection).await.during(format!("asking the server what it needs in {url}"))?;
    serde_json::from_str(&text).map_err(|error| Error::Refused(format!("the server's list is invalid: {error}")))
}

/// The endpoint and the region stay those of the database.
fn with_own_key(mut lake: Lake) -> Lake {
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let own_key = variable("AWS_ACCESS_KEY_ID").zip(variable("AWS_SECRET_ACCESS_KEY"));
    let is_azure = |url: &String| !["s3", "gs", "gcs"].iter().any(|scheme| url.starts_with(scheme));
    if let Some(connection_string) =
        variable("AZURE_STORAGE_CONNECTION_STRING").filter(|_| lake.buckets.iter().any(is_azure))
    {
        lake.storage = Some(Storage::Azure { connection_string });
    } else if let Some((key, secret)) = own_key {
        let (endpoint, region, url_style, use_ssl) = match lake.storage.clone() {
            Some(Storage::S3 { endpoint, region, url_style, use_ssl, .. }) => (endpoint, region, url_style, use_ssl),
            Some(Storage::Identity { endpoint, region, account: None, .. }) => {
                (endpoint, region, "path".to_owned(), true)
            }
            _ => return lake,
        };
        let session_token = variable("AWS_SESSION_TOKEN");
        lake.storage = Some(Storage::S3 { key, secret, session_token, endpoint, region, url_style, use_ssl });
    }
    lake
}

/// Warns of arguments that do not fit the earlier runs.
fn compare_with_earlier_runs(census: &Census, statement: &Statement, args: &ExpireBucket) {
    let (url, kept_days_ms) = (&statement.url, census.kept_days_ms());
    let is_kept = |day: &NaiveDate| kept_days_ms.contains(&start_ms(day));
    if let Some(last) = census.horizon_of(&statement.server).or(census.unnamed.as_ref()) {
        let is_given_up = |day: &&NaiveDate| start_ms(day) < last.oldest_backup_ms && !is_kept(day);
        for day in args.keep_at.iter().chain([&args.oldest_backup]).filter(is_given_up) {
            tracing::warn!(bucket = url, "an earlier run has given up the backups of {day}, which may lack objects");
        }
    }
    for day in args.release.iter().filter(|day| !is_kept(day)) {
        tracing::warn!(bucket = url, "{day} is not among the days that earlier runs have kept");
    }
}

/// Says who keeps more than the arguments ask for.
fn name_other_keepers(census: &Census, statement: &Statement) {
    let url = &statement.url;
    if let Some(standby) = &statement.standby {
        tracing::info!(bucket = url, "{standby} is behind the oldest backup, and keeps the objects that it needs");
    }
    for server in census.live().filter(|it| it.name() != statement.server && !it.is_dismissed()) {
        let (name, seen_ms) = (server.name(), server.last_entry().time_ms);
        let place = server.horizon.as_ref().and_then(|it| it.place.as_ref()).map(|place| format!(" ({place})"));
        let silence =
            (seen_ms < census.now_ms - SILENCE_MS).then(|| format!(" has been silent since {}, and", day_of(seen_ms)));
        let backups = match &server.horizon {
            Some(horizon) => format!("its backups since {}", day_of(horizon.oldest_backup_ms)),
            None => "all its backups, because expire-bucket has not run for it".to_owned(),
        };
        let (place, silence) = (place.unwrap_or_default(), silence.unwrap_or_default());
        tracing::info!(bucket = url, "the server {name}{place}{silence} keeps the objects of {backups}");
    }
}

fn explain_waiting(statement: &Statement) {
    let until = match statement.would_notice_clone {
        true => "a run in three days or later confirms these dates",
        false => "a run with --at-once, because this server leaves no lists and would not notice a clone",
    };
    if !statement.is_confirmed {
        output::line(format_args!("{}: earlier backups stay until {until}", statement.url));
    }
}

async fn expire(
    connection: &mut PgConnection,
    bucket: &Bucket<'_>,
    statement: &Statement,
    args: &ExpireBucket,
) -> Result<()> {
    let (url, mut objects, mut unnamed) = (bucket.url, bucket.objects().await?, bucket.unnamed_expiries().await?);
    let mut census = bucket.census(statement.horizon.ran_at_ms).await?;
    let own = needed_by_server(connection, url).await?;
    compare_with_earlier_runs(&census, statement, args);
    name_other_keepers(&census, statement);
    let has_lists = census.servers.iter().any(|it| it.last(Kind::List).is_some());
    let entry = Entry::new(&statement.server, Kind::Horizon, census.next_time_ms(&statement.server));
    let horizon = census.state(entry.clone(), Expiry { place: own.place.clone(), ..statement.horizon.clone() });
    let (needed, obsolete) = census.split_entries();
    let kept = read_lists(bucket, &needed, &horizon).await?;
    require_evidence(bucket, &objects, &kept, &own, has_lists)?;

    let total = objects.len();
    objects.retain(|key, _| !kept.has(key));
    let (size, urls): (_, Vec<_>) =
        (HumanBytes(objects.values().sum()), objects.keys().map(|key| bucket.url_of(key)).collect());
    let days: String = census.kept_days_ms().iter().map(|day| format!(", and of {}", day_of(*day))).collect();
    let rest =
        format!("{} stay for the servers, and for the backups since {}{days}", total - urls.len(), args.oldest_backup);
    if args.dry_run {
        urls.iter().for_each(output::line);
        output::line(format_args!("{url}: would remove {} objects with {size}; {rest}", urls.len()));
        explain_waiting(statement);
    } else {
        let note = sqlx::query("SELECT coldfront._note_kept_days($1, $2)").bind(url).bind(&horizon.kept_days_ms);
        note.execute(connection).await.during("recording the days that this server has taken over")?;
        bucket.record_horizon(&entry, &horizon).await?;
    }
    if let Some([cause, advice]) = statement.doubt.as_ref().filter(|_| !urls.is_empty()) {
        let problem = format!("cannot remove {} objects with {size} from {url}, because {cause}", urls.len());
        return Err(Error::Stated { sqlstate: NOT_IN_PREREQUISITE_STATE, problem, hint: format!("{advice}.") });
    }
    if args.dry_run {
        return Ok(());
    }
    failpoint::reach(failpoint::REMOVING).await;
    let progress = Progress::start(format!("{url} expire"), urls.len() as u64);
    for batch in urls.chunks(REMOVE_BATCH) {
        bucket.stores.remove_all(batch).await?;
        progress.advance(batch.len() as u64);
    }
    if !census.unnamed.as_ref().is_some_and(|it| census.is_settled(it)) {
        unnamed.clear();
    }
    // A dismissal must outlast the lists before it, or its server would seem to be silent. The order of the keys ensures that.
    let records = obsolete.iter().map(|entry| (&*entry.server, &entry.key)).chain(unnamed.iter().map(|key| ("", key)));
    let mut held = None;
    for (server, key) in records.filter(|_| statement.doubt.is_none()) {
        // A retention policy of the bucket protects the records of recent runs, which do no harm meanwhile.
        if held != Some(server)
            && let Err(error) = bucket.stores.remove_all(&[bucket.url_of(key)]).await
        {
            tracing::warn!(bucket = url, %error, "some outdated records stay until a later run can remove them");
            held = Some(server);
        }
    }
    output::line(format_args!("{url}: removed {} objects with {size}; {rest}", urls.len()));
    explain_waiting(statement);
    Ok(())
}

async fn read_lists(bucket: &Bucket<'_>, needed: &[&Entry], horizon: &Expiry) -> Result<Kept> {
    let mut kept = Kept::new(needed, horizon);
    let lists = needed.iter().filter(|entry| entry.kind == Kind::List).map(|entry| bucket.read_list(entry));
    let mut lists = futures::stream::iter(lists).buffer_unordered(CONCURRENT_LISTS);
    while let Some(list) = lists.try_next().await? {
        kept.listed.extend(list);
    }
    Ok(kept)
}

/// The server's `own` list is evidence that does not depend on those in the bucket. If they have missed one of its objects,
/// then they may have missed those of the backups too.
fn require_evidence(
    bucket: &Bucket<'_>,
    objects: &BTreeMap<String, u64>,
    kept: &Kept,
    own: &List,
    has_lists: bool,
) -> Result<()> {
    let problem = match objects.keys().find(|key| own.has(key) && !kept.has(key)) {
        Some(key) => format!("this server needs {}, which is in no list", bucket.url_of(key)),
        None if !has_lists && !objects.is_empty() => format!("{} has objects, but no lists", bucket.url),
        None => return Ok(()),
    };
    let hint = "Nothing was removed. Restore the objects below servers/, or see coldfront.check().".to_owned();
    Err(Error::Stated { sqlstate: DATA_CORRUPTED, problem, hint })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn days_are_accepted_as_backup_tools_print_them() {
        for text in ["2026-12-01", " 2026-12-01\r\n", "2026-12-01 23:59:01+09", "2026-12-01T00:00:00Z"] {
            assert_eq!(parse_day(text).unwrap().to_string(), "2026-12-01");
        }
        for text in ["", "12/01/2026", "26-12-01", "01-12-2026", "2026-13-01", "yesterday"] {
            assert!(parse_day(text).is_err(), "{text}");
        }
    }
}
