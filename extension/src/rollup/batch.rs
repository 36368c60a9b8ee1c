//! Chooses a bounded range of stale buckets, and replaces its stored rows. The caller has become the rollup's owner.

use coldfront_core::{
    quote,
    ranges::{HIGHEST, NULL, Range, Ranges},
};
use pgrx::{
    datum::DatumWithOid,
    pg_sys::{Datum, Oid},
};

use super::{
    frozen,
    key::KeyType,
    log,
    pending::{self, Target},
    registry::Rollup,
    sql,
    stale::{self, Live},
};
use crate::{gucs, pg::catalog};

/// The rows of a range with at most this many buckets are not counted.
const FEW_BUCKETS: u64 = 4;

pub struct Batch {
    pub buckets: Range,
    /// The numbers of source rows in the batch and in the whole range, or zero if they were not counted.
    pub rows: (i64, i64),
}

/// Returns a condition that admits at least a range, and its two parameters.
fn restriction((relation, column): (Oid, i16), ty: KeyType, range: Range) -> (String, Vec<DatumWithOid<'static>>) {
    let (name, (low, high)) = (quote::ident(&catalog::column_name(relation, column)), ty.bounds(range));
    let test = match (low, high) {
        _ if range.0 == NULL => "IS NULL",
        (None, None) => "IS NOT NULL",
        (Some(_), None) => ">= $1",
        (None, Some(_)) => "<= $2",
        (Some(_), Some(_)) => "BETWEEN $1 AND $2",
    };
    // SAFETY: an ordinary key is a datum of its type.
    let parameters = [low, high].map(|key| unsafe { DatumWithOid::new(Datum::from(key.unwrap_or(0)), ty.0) });
    (format!("{name} {test}"), parameters.into())
}

/// Returns the number of source rows in a range of times, and the range that they occupy.
fn measure(rollup: &Rollup, times: Range) -> (i64, Range) {
    let (source, bucket) = (rollup.definition.source, &rollup.definition.bucket);
    let (condition, parameters) = restriction((source, bucket.column), bucket.input, times);
    let time = quote::ident(&catalog::column_name(source, bucket.column));
    let query = format!("SELECT count(*), min({time}), max({time}) FROM {} WHERE {condition}", sql::name(source));
    let [count, first, last] = sql::read_source(source, &query, &parameters);
    (count.map_or(0, |count| count.value() as i64), (bucket.input.key(first), bucket.input.key(last)))
}

/// Returns the newest buckets of a range that have about `coldfront.rollup_batch_rows` source rows, or one larger bucket.
pub fn choose(rollup: &Rollup, range: Range) -> Batch {
    let (bucket, limit) = (&rollup.definition.bucket, gucs::maintenance::rollup_batch_rows());
    let times_of = |buckets| bucket.times_of(&Ranges::of(buckets)).iter().next();
    let width = |buckets| times_of(buckets).filter(|it| it.1 != HIGHEST).map(|(low, high)| low.abs_diff(high));
    let is_short = || width(range).zip(width((range.1, range.1))).is_some_and(|(all, one)| all / FEW_BUCKETS <= one);
    let mut batch = Batch { buckets: range, rows: (0, 0) };
    if range.0 == range.1 || is_short() {
        return batch;
    }
    while let Some(times) = times_of(batch.buckets) {
        let (rows, (first, last)) = measure(rollup, times);
        batch.rows = (rows, batch.rows.1.max(rows));
        if rows <= limit + limit / 2 {
            break;
        }
        let share = i128::from(first.abs_diff(last)) * i128::from(limit) / i128::from(rows);
        let start = (i128::from(last) - share) as i64;
        let later = |time| bucket.of_times(&Ranges::of((time, time))).iter().next().map(|(low, _)| low);
        match later(start).filter(|low| batch.buckets.0 < *low && *low <= range.1) {
            Some(low) => batch.buckets.0 = low,
            None => break,
        }
    }
    batch
}

pub fn store(rollup: &Rollup, buckets: Range) {
    let column = rollup.definition.bucket_column;
    let live = Live::of(log::at_present(|| frozen::remove_from(rollup.view, Ranges::of(buckets))));
    let run = |start: &str, relation, end: &str| {
        let (near, mut parameters) = restriction((relation, column), rollup.definition.bucket.output, buckets);
        parameters.push(live.encode().into());
        let exact = format!("coldfront._in_buckets({}, $3)", quote::ident(&catalog::column_name(relation, column)));
        let statement = format!("{start} FROM {} WHERE {near} AND {exact} {end}", sql::name(relation));
        sql::read_source::<0>(rollup.view, &statement, &parameters);
    };
    let insert = format!("INSERT INTO {} SELECT *", sql::name(rollup.stored));
    pending::ignoring(Target::Stored(rollup.view), || {
        run("DELETE", rollup.stored, "");
        stale::computing(rollup.view, live.clone(), || run(&insert, rollup.view, &format!("ORDER BY {column}")));
    });
}
