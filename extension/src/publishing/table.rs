//! Brings the files of one published table closer to a snapshot.

use std::{collections::HashMap, time::Instant};

use coldfront_core::publishing::{
    self, Action, Written,
    files::{self, DataFile, Deletion},
    rows::{Bitmap, Rows},
};
use pgrx::pg_sys::Oid;
use roaring::RoaringTreemap;
use serde_json::json;

use super::{
    cold::Cold,
    definition::Plan,
    heap,
    location::Location,
    output::{Clock, Exported, Output, Projection},
    state::{self, Job, Leaf, Outcome, State},
};
use crate::{
    error::Result,
    pg::{
        gate::Unprivileged,
        handles::{Rel, Snapshot, Stored as _},
        xact,
    },
    table::lake::Lake,
};

/// What all tables of a step have in common.
pub struct Context<'a> {
    pub location: &'a Location,
    pub snapshot: Snapshot<'a>,
    /// The end of the WAL before the snapshot was taken.
    pub position: u64,
}

struct Export<'a> {
    context: &'a Context<'a>,
    job: &'a Job,
    target: publishing::Table,
    files: Vec<DataFile>,
    leaves: Vec<Leaf>,
    removed: Vec<String>,
}

/// `relations` store the rows of `root`, and all are locked. `pages` has the candidates of those that were compared before.
pub fn export(
    context: &Context<'_>,
    job: &Job,
    (root, relations): (Rel<'_>, &[Rel<'_>]),
    pages: HashMap<Oid, RoaringTreemap>,
    mut clock: Clock,
) -> Result<Outcome> {
    let start = Instant::now();
    let former = job.state.clone().unwrap_or_default();
    let plan = former.definition.next(root, &job.choices, job.last_field_id)?;
    // The cold rows of a table that has been untiered can vanish without a change to its heap.
    let had_cold_rows = former.leaves.iter().any(|leaf| leaf.is_real);
    let mut known: HashMap<_, _> = former.leaves.into_iter().map(|leaf| (leaf.relation, leaf)).collect();
    let moment = (context.position, xact::widened(context.snapshot.xmax()).cast_unsigned());
    let next = |leaf: &Rel<'_>| Leaf::next(known.remove(&leaf.oid().to_u32()), (root, *leaf), &plan.outputs, moment);
    let leaves: Vec<_> = relations.iter().map(next).collect();
    // Merges begin only with a refresh, so that it comes to an end.
    let doomed = [&job.damaged[..], if job.is_building { &[] } else { &former.merges[..] }].concat();
    // The bitmaps of a large table take a while to load.
    let is_unchanged = |(leaf, table): (&Leaf, &Rel<'_>)| {
        !leaf.is_real
            && !leaf.heap.is_new()
            && leaf.heap.pending.0.is_empty()
            && pages.get(&table.oid()).is_some_and(RoaringTreemap::is_empty)
    };
    let is_idle = !job.is_building
        && !job.must_purge
        && !had_cold_rows
        && doomed.is_empty()
        && known.is_empty()
        && leaves.iter().zip(relations).all(is_unchanged);
    let schema = json!({"type": "struct", "schema-id": 0, "fields": plan.fields()});
    let target = publishing::Table { directory: job.directory.clone(), schema };
    let files = if is_idle { Vec::new() } else { state::load_files(job.id) };
    let mut export = Export { context, job, target, files, leaves, removed: Vec::new() };
    export.drop_files(|file| doomed.contains(&file.name));
    let (mut definition, mut filled) = (plan.definition.clone(), former.filled);
    clock.excuse(start);
    let (exported, gone, mut remaining_rows) = export.compare(&plan, (root, relations), pages, clock)?;
    match exported {
        Exported::Files(written) => {
            filled.extend(written.iter().filter(|_| remaining_rows > 0).map(|(file, _)| file.name.clone()));
            export.delete(&gone)?;
            if job.must_purge {
                remaining_rows += export.drop_files(|file| !file.deletes.is_empty());
            }
            for (file, content) in written {
                let (name, bytes) = (file.name.clone(), file.bytes);
                state::add_file(job.id, file, None, &content);
                export.files.push(DataFile { name, bytes, content, deletes: Vec::new() });
            }
        }
        Exported::Rescaled(scales) => {
            let columns = definition.columns.iter_mut().filter(|column| column.field.is_some());
            columns.zip(scales).for_each(|(column, scale)| column.scale = column.scale.max(scale));
            export.leaves.clear();
            remaining_rows += 1 + export.drop_files(|_| true);
        }
    }
    let adjusted_rows = (!is_idle).then(|| export.files.iter().map(DataFile::adjusted_count).sum());
    if !is_idle {
        filled = export.files.iter().filter_map(|file| filled.take(&file.name)).collect();
    }
    // A file that has filled its step is merged only for its own deleted rows.
    export.files.retain(|file| !filled.contains(&file.name) || !files::merges(std::slice::from_ref(file)).is_empty());
    Ok(Outcome {
        relations: relations.iter().chain([&root]).map(|table| table.oid().to_u32()).collect(),
        fields: plan.fields(),
        last_field_id: plan.last_field_id,
        choices: plan.choices,
        removed: export.removed,
        remaining_rows,
        adjusted_rows,
        has_purged: job.must_purge,
        has_lost_column: plan.has_lost_column,
        state: State { definition, leaves: export.leaves, merges: files::merges(&export.files), filled },
    })
}

impl Export<'_> {
    /// Takes files out of the table, so that their live rows are exported again. Returns the number of those.
    fn drop_files(&mut self, is_doomed: impl Fn(&DataFile) -> bool) -> u64 {
        let mut rows = Rows::default();
        for file in self.files.extract_if(.., |file| is_doomed(file)) {
            rows.add_all(file.live());
            self.removed.push(file.name);
        }
        for leaf in &mut self.leaves {
            rows.get(&leaf.heap.source).into_iter().for_each(|ids| heap::forget(&mut leaf.heap, ids));
        }
        rows.len()
    }

    /// Returns the new files, the exported rows that are gone, and an estimate of those that are left to export.
    fn compare(
        &mut self,
        plan: &Plan,
        (root, relations): (Rel<'_>, &[Rel<'_>]),
        mut pages: HashMap<Oid, RoaringTreemap>,
        clock: Clock,
    ) -> Result<(Exported, Rows, u64)> {
        let start = Instant::now();
        let Context { location, snapshot, position } = *self.context;
        let has_expressions = plan.outputs.iter().any(|output| output.cast.is_some())
            || relations.iter().any(|table| table.descriptor().columns().any(|column| !column.is_stored()));
        let mut output = Output::new((location, &self.target), &plan.outputs, &self.job.key, clock, has_expressions);
        // Each comparison takes the rows that are still there out of this, so those of a vanished source stay.
        let (mut exported, mut remaining_rows) = (Rows::default(), 0);
        self.files.iter().for_each(|file| exported.add_all(file.live()));
        output.clock.excuse(start);
        for (leaf, &table) in self.leaves.iter_mut().zip(relations) {
            let lake = if leaf.is_real { Lake::of(table)? } else { None };
            // SAFETY: the step has admitted only relations with heap's format, and the projection is that of this one.
            Unprivileged::enter_for(table, |token| unsafe {
                let projection = Projection::new((root, table), &plan.outputs, token);
                // The cold rows come first, because they are less likely to change during a long build.
                if let Some(lake) = &lake {
                    let cold = Cold { table, lake, snapshot };
                    remaining_rows += cold.compare(&projection, leaf, &mut exported, &mut output)?;
                }
                let known = (pages.remove(&table.oid()).unwrap_or_default(), &exported.take(&leaf.heap.source));
                let found =
                    heap::compare((table, &projection), (snapshot, position), &mut leaf.heap, known, &mut output)?;
                exported.add(&leaf.heap.source, found.gone);
                remaining_rows += found.remaining_rows;
                Result::Ok(())
            })?;
        }
        Ok((output.finish()?, exported, remaining_rows))
    }

    fn delete(&mut self, gone: &Rows) -> Result<()> {
        if gone.is_empty() {
            return Ok(());
        }
        let (mut positions, mut deleted) = (Vec::new(), Vec::new());
        for mut file in std::mem::take(&mut self.files) {
            match file.delete(gone) {
                Deletion::Nothing => self.files.push(file),
                Deletion::Everything => self.removed.push(file.name),
                Deletion::Part { rows, replaced } => {
                    self.removed.extend(replaced);
                    positions.push((file.name.clone(), Bitmap(file.positions(&rows))));
                    deleted.push((file, rows));
                }
            }
        }
        // The caller is about to drop these files.
        let is_needed = !self.job.must_purge && !positions.is_empty();
        let action = Action::Deletes { table: self.target.clone(), files: positions };
        let written: Vec<Written> = if is_needed { self.context.location.ask(action)? } else { Vec::new() };
        assert!(!is_needed || written.len() == deleted.len(), "each data file has got its delete file");
        let mut written = written.into_iter();
        for (mut file, rows) in deleted {
            let new = written.next();
            let name = new.as_ref().map(|new| new.name.clone()).unwrap_or_default();
            new.into_iter().for_each(|new| state::add_file(self.job.id, new, Some(&file.name), &rows));
            file.deletes.push((name, rows));
            self.files.push(file);
        }
        Ok(())
    }
}
