//! Reports how far a table has advanced, for readers that wait for a watermark.

use std::collections::HashMap;

use coldfront_core::commit::Standing;
use coldfront_core::commit::rules::Reader;
use coldfront_core::frame::{Failure, Source};
use coldfront_core::watermark::{DrainMark, EPOCH_PROPERTY, Probe, Progress, TableWatermark};

use crate::instance::{Instance, catalog_table, view};
use crate::request::IsCanceled;

pub fn progress(instance: &Instance, probe: &Probe, is_canceled: IsCanceled<'_>) -> Result<Progress, Failure> {
    let Probe { table, source, is_fresh, joint } = probe;
    if instance.require_catalog()?.embedded().is_some() {
        let metadata = instance.table_metadata(table, source.as_ref(), is_canceled)?;
        let head = watermark(metadata.properties(), metadata.last_sequence_number());
        return Ok(Progress { head, visible: head.sequence, ..Progress::default() });
    }
    let found = match source {
        Some(Source::View(view)) => view::load_recent(instance, table, view, *is_fresh, is_canceled)?,
        _ => instance.catalog_table(table, *is_fresh, is_canceled)?,
    };
    instance.refuse_other(table, &found.outline.table_uuid)?;
    let mut visible = found.head.sequence;
    if let Some(Source::View(view)) = source {
        let pointer = &view.seen.as_ref().unwrap_or(&view.latest).pointer;
        visible = match (Reader { pointer, server: &view.server, running: &view.running }).standing(&found.head) {
            Standing::Current => visible,
            // The recorded state has no later commit of another writer than its base.
            Standing::Pending => pointer.pending.map_or(0, |pending| pending.sequence),
            Standing::Ahead => view::visible_state(instance, table, Some(&found), view, is_canceled)?.head.sequence,
            Standing::Missing => 0,
        };
    }
    let properties = &found.outline.properties;
    let marks = properties.iter().filter(|(key, _)| key.starts_with(DrainMark::KEY_PREFIX));
    let requested = joint.and_then(|joint| {
        catalog_table::ancestry(&found.outline).filter_map(|link| link.stamp).find(|(_, stamp)| stamp.joint == joint)
    });
    Ok(Progress {
        head: watermark(properties, found.head.sequence),
        visible,
        drain_marks: marks.map(|(key, value)| (key.clone(), value.clone())).collect(),
        stamps: found.head.stamps.0.values().copied().chain(requested.map(|(_, stamp)| stamp)).collect(),
    })
}

fn watermark(properties: &HashMap<String, String>, sequence: i64) -> TableWatermark {
    TableWatermark { epoch: properties.get(EPOCH_PROPERTY).and_then(|epoch| epoch.parse().ok()).unwrap_or(0), sequence }
}
