//! Automatic analysis of the rows that autovacuum does not see. See `sql/maintenance/statistics.sql`. The same worker
//! checks the keys of the rows that other programs have added. See `sql/maintenance/key_checks.sql`.
//!
//! The work has a worker of its own, because a pass of the archiver or the compactor can take hours.

use std::time::{Duration, Instant};

use pgrx::{
    Spi, pg_sys,
    spi::{SpiClient, SpiResult, SpiTupleTable},
};

use super::{
    attempt::{Steps, attempt},
    restarts,
};
use crate::{
    catalog::installation,
    pg::deadline::{Share, watch},
};

pub fn run(steps: Steps) {
    watch::share(Share::Unlimited);
    // The first list has no real tables, and the second has nothing else.
    let analyzed = list(|client| client.select("SELECT relation FROM coldfront._analysis_candidates(NULL)", None, &[]));
    let keyed = list(|client| client.select("SELECT coldfront._key_check_candidates()", None, &[]));
    let postpone = |relation, cause: &str, spent| match keyed.contains(&relation) {
        true => postpone_key_check(relation, cause, spent),
        false => postpone_analysis(relation, cause),
    };
    let candidates = [&analyzed[..], &keyed].concat();
    let (fatal, remaining) = restarts::resume(&candidates);
    fatal.into_iter().for_each(|relation| postpone(relation, restarts::CAUSE, Duration::ZERO));
    for &relation in remaining {
        let work = || match keyed.contains(&relation) {
            true => Spi::connect(|client| {
                client.select("SELECT coldfront._check_keys($1, true)", None, &[relation.into()]).map(drop)
            }),
            false => Spi::run_with_args("SELECT coldfront._analyze_if_due($1)", &[relation.into()]),
        };
        let began = Instant::now();
        if let Some(Err(cause)) = restarts::during(relation, || steps.run(work)) {
            postpone(relation, &cause, began.elapsed());
        }
    }
}

fn list(select: for<'a> fn(&SpiClient<'a>) -> SpiResult<SpiTupleTable<'a>>) -> Vec<pg_sys::Oid> {
    attempt(|| match installation::is_current() {
        // Unlike `Spi::get_one`, this assigns no transaction ID, so an idle server writes no WAL.
        true => Spi::connect(|client| select(client)?.filter_map(|row| row.get(1).transpose()).collect()),
        false => Ok(Vec::new()),
    })
}

fn postpone_analysis(relation: pg_sys::Oid, cause: &str) {
    let name =
        attempt(|| Spi::get_one_with_args::<String>("SELECT coldfront._postpone_analysis($1)", &[relation.into()]));
    pgrx::log!("coldfront: could not analyze {}: {cause}", name.unwrap_or_default());
}

fn postpone_key_check(table: pg_sys::Oid, cause: &str, spent: Duration) {
    let name = attempt(|| {
        let arguments = [table.into(), cause.into(), spent.as_secs_f64().into()];
        Spi::get_one_with_args::<String>("SELECT coldfront._postpone_key_check($1, $2, $3)", &arguments)
    });
    pgrx::log!("coldfront: could not check the keys of {}: {cause}", name.unwrap_or_default());
}
