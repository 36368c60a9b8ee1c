//! The series whose values come from a database or from another process. They are served after those of the recorder,
//! so no metric may be in both.
//!
//! The recorder cannot remove a series, which would keep the alert of a dropped table firing. Nor can it add up
//! histograms, or count fractions.

use std::collections::{BTreeMap, HashSet};
use std::fmt::Write;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};

use metrics_exporter_prometheus::formatting::sanitize_label_value;

use crate::label_value;

/// Locks the series of this process.
pub fn series() -> MutexGuard<'static, Series> {
    static SERIES: LazyLock<Mutex<Series>> = LazyLock::new(Mutex::default);
    SERIES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The current value of a counter or a gauge.
pub struct Sample {
    name: String,
    /// The first label, which names a table or a rollup. Like `rest`, it is in the text format and can be empty.
    subject: String,
    rest: String,
    value: Option<f64>,
}

impl Sample {
    /// Empty labels are left out. Without a value, the series keeps its own, or begins at zero.
    pub fn new(name: &str, labels: &[(&str, &str)], value: Option<f64>) -> Self {
        let mut labels = labels.iter().map(|(name, value)| label(name, value));
        let subject = labels.next().unwrap_or_default();
        Self { name: name.to_owned(), subject, rest: join(&labels.collect::<Vec<_>>()), value }
    }
}

/// A `group` is the second word of a metric's name. An empty `database` adds no label.
#[derive(Default)]
pub struct Series(BTreeMap<String, Metric>);

#[derive(Default)]
struct Metric {
    kind: String,
    help: String,
    /// By database and subject. A list keeps the buckets of a histogram in order.
    lines: BTreeMap<(String, String), Vec<Line>>,
}

struct Line {
    /// What follows the name in a histogram, such as `_sum`.
    suffix: String,
    rest: String,
    value: f64,
}

impl Metric {
    fn value(&mut self, database: &str, subject: &str, suffix: &str, rest: &str) -> &mut f64 {
        let lines = self.lines.entry((database.to_owned(), subject.to_owned())).or_default();
        let at = lines.iter().position(|line| line.suffix == suffix && line.rest == rest).unwrap_or(lines.len());
        if at == lines.len() {
            lines.push(Line { suffix: suffix.to_owned(), rest: rest.to_owned(), value: 0.0 });
        }
        &mut lines[at].value
    }
}

impl Series {
    pub(crate) fn describe(&mut self, name: &str, kind: &str, help: &str) {
        let metric = self.0.entry(name.to_owned()).or_default();
        (metric.kind, metric.help) = (kind.to_owned(), help.to_owned());
    }

    /// Sets some series. Those of a metric that the program has not described are ignored.
    pub fn set(&mut self, database: &str, samples: &[Sample]) {
        for sample in samples {
            if let Some(metric) = self.0.get_mut(&sample.name) {
                let value = metric.value(database, &sample.subject, "", &sample.rest);
                *value = sample.value.unwrap_or(*value);
            }
        }
    }

    /// Like [`Self::set`], but removes the group's other gauges, and all its series of other subjects.
    pub fn replace(&mut self, database: &str, group: &str, samples: &[Sample]) {
        let subjects: HashSet<_> = samples.iter().map(|sample| &sample.subject).collect();
        let current: HashSet<_> = samples.iter().map(|sample| (&sample.name, &sample.subject, &sample.rest)).collect();
        for (name, Metric { kind, lines, .. }) in self.0.iter_mut().filter(|(name, _)| is_in(name, group)) {
            lines.retain(|(owner, subject), lines| {
                if owner == database {
                    lines.retain(|line| match kind.as_str() {
                        "gauge" => current.contains(&(name, subject, &line.rest)),
                        _ => subjects.contains(subject),
                    });
                }
                !lines.is_empty()
            });
        }
        self.set(database, samples);
    }

    /// Adds the group's counters and histograms from the text that the recorder of another process has rendered.
    pub fn add(&mut self, database: &str, group: &str, text: &str) {
        let (mut name, mut help) = ("", "");
        for line in text.lines() {
            if let Some((_, found)) = line.strip_prefix("# HELP ").and_then(|rest| rest.split_once(' ')) {
                help = found;
            } else if let Some((found, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
                name = if is_in(found, group) && matches!(kind, "counter" | "histogram") { found } else { "" };
                if !name.is_empty() && !self.0.contains_key(name) {
                    self.describe(name, kind, help);
                }
            } else if let Some(metric) = self.0.get_mut(name)
                && let Some((series, value)) = line.strip_prefix(name).and_then(|rest| rest.rsplit_once(' '))
                && let Ok(value) = value.parse::<f64>()
            {
                let (suffix, labels) = series.trim_end_matches('}').split_once('{').unwrap_or((series, ""));
                let (subject, rest) = split_first(labels);
                *metric.value(database, subject, suffix, rest) += value;
            }
        }
    }

    pub fn retain_databases(&mut self, databases: &[String]) {
        let databases: HashSet<_> = databases.iter().collect();
        self.0.values_mut().for_each(|metric| metric.lines.retain(|(database, _), _| databases.contains(database)));
    }

    pub(crate) fn render(&self) -> String {
        let mut text = String::new();
        for (name, Metric { kind, help, lines }) in self.0.iter().filter(|(_, metric)| !metric.lines.is_empty()) {
            let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}");
            for ((database, subject), lines) in lines {
                let database = label("database", database);
                for Line { suffix, rest, value } in lines {
                    let _ = writeln!(text, "{name}{suffix}{{{}}} {value}", join(&[&database, subject, rest]));
                }
            }
            text.push('\n');
        }
        text
    }
}

fn is_in(name: &str, group: &str) -> bool {
    name.split('_').nth(1) == Some(group)
}

fn label(name: &str, value: &str) -> String {
    if value.is_empty() { String::new() } else { format!("{name}=\"{}\"", sanitize_label_value(&label_value(value))) }
}

fn join(labels: &[impl AsRef<str>]) -> String {
    labels.iter().map(AsRef::as_ref).filter(|label| !label.is_empty()).collect::<Vec<&str>>().join(",")
}

/// Splits labels at the first comma outside a value.
fn split_first(labels: &str) -> (&str, &str) {
    let (mut is_quoted, mut characters) = (false, labels.char_indices());
    while let Some((at, character)) = characters.next() {
        match character {
            '\\' => _ = characters.next(),
            '"' => is_quoted = !is_quoted,
            ',' if !is_quoted => return (&labels[..at], &labels[at + 1..]),
            _ => {}
        }
    }
    (labels, "")
}
