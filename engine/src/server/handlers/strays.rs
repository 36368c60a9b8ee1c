//! Finds the metadata files of a table that its catalog does not account for. See `sql/lake/unaccounted_commits.sql`.

use std::collections::HashSet;

use coldfront_core::frame::Failure;
use coldfront_lake::embedded::{Error, Files, file_name};
use coldfront_lake::store::ObjectUrl;
use futures::TryStreamExt;
use serde_json::{Value, json};

use crate::error;
use crate::instance::Instance;
use crate::request::Request;

/// Answers [`coldfront_core::upkeep::Upkeep::StrayMetadata`].
pub fn find(
    instance: &Instance,
    request: &Request,
    files: &Files,
    uuid: &str,
    current: &str,
    mut excused: HashSet<String>,
) -> Result<Value, Failure> {
    let directory = current.rsplit_once('/').map_or("", |(directory, _)| directory);
    let is_beside = |url: &str| {
        let parent = url.rsplit_once('/').map(|(parent, _)| ObjectUrl::parse(parent).identity());
        url.ends_with(".metadata.json") && parent == Some(ObjectUrl::parse(directory).identity())
    };
    // A listing may spell the directory differently than the warehouse does.
    let locate = |url: &str| is_beside(url).then(|| format!("{directory}/{}", file_name(url)));
    let list = async {
        let listed = instance.stores.list(directory)?;
        listed.try_filter_map(|(url, _)| futures::future::ok(locate(&url))).try_collect::<Vec<_>>().await
    };
    let mut listed = instance.objects.wait(&|| request.is_cancelled(), list)?;
    listed.retain(|url| !excused.remove(file_name(url)));
    // The records are read after the listing, so a listed file without one belongs to no commit that is in progress.
    let strays = files.strays(current, listed).and_then(|strays| {
        let unexplained = instance.journals.attempts.unexplained(uuid, current, strays);
        unexplained.map_err(|cause| Error::Broken(format!("could not read the engine's records of commits: {cause}")))
    });
    Ok(json!({"strays": strays.map_err(|cause| error::from_embedded(&cause.into()))?, "gone": excused}))
}
