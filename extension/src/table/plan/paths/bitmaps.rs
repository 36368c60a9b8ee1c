//! Chooses the indexes of a [bitmap](crate::table::indexes::bitmap), much as PostgreSQL does for a heap.

use coldfront_core::index::inverted::{self, Key};
use pgrx::pg_sys::{self};

use super::{
    prices::{ENTRY_COST, POSTING_COST, Prices, SEEK_COST},
    ranges::Ranges,
};
use crate::{
    pg::{catalog, process, tree::Tree},
    table::indexes::{
        bitmap::{self, BitmapPlan},
        description::ColdIndex,
        gin,
    },
};

/// A GIN search takes about this many requests.
const GIN_REQUESTS: f64 = 3.0;
/// For a word or a `jsonb` key that its sample lacks, PostgreSQL assumes a selectivity of up to about this.
const GUESSED_SHARE_MAX: f64 = 0.011;

#[derive(Clone)]
pub struct Candidate<'a> {
    pub plan: BitmapPlan,
    /// The share of the cold rows that it finds, and the cost of their positions.
    pub share: f64,
    pub cost: f64,
    /// The conditions that it applies.
    pub conditions: Vec<Tree<'a>>,
    /// The share may well be a thousand times too high.
    pub is_guess: bool,
    pub lacks_files: bool,
}

/// Returns the best bitmap for the conditions in `scope`, of which each index has to apply one of the first `own`.
/// The conditions must be repeatable.
pub fn choose<'a>(prices: &Prices, scope: &[Tree<'a>], own: usize) -> Option<Candidate<'a>> {
    process::check_stack_depth();
    let mut candidates: Vec<_> = (0..own).filter_map(|at| of_or(prices, scope, at)).collect();
    for (index, info) in super::ranges::usable_indexes(prices, scope) {
        match index.is_gin() {
            true => candidates.extend((0..own).filter_map(|at| of_gin(prices, (index, info), scope, at))),
            false => candidates.extend(of_ranges(prices, (index, info), scope, own)),
        }
    }
    combine(prices, candidates)
}

/// Begins with the most selective candidate, and adds each other one that saves more fetches than it costs.
fn combine<'a>(prices: &Prices, mut candidates: Vec<Candidate<'a>>) -> Option<Candidate<'a>> {
    let total = |it: &Candidate| {
        let rows = it.share * prices.cold_rows;
        it.cost + prices.fetch(rows, prices.span(&it.conditions)) + rows * prices.test(&it.conditions)
    };
    candidates.sort_by(|a, b| a.lacks_files.cmp(&b.lacks_files).then(a.share.total_cmp(&b.share)));
    candidates.into_iter().reduce(|chosen, next| {
        // Two indexes that apply the same condition would look more selective together than they are.
        if next.conditions.iter().any(|condition| chosen.conditions.contains(condition)) {
            return chosen;
        }
        let mut steps = match chosen.plan.clone() {
            BitmapPlan::And(steps) => steps,
            first => vec![first],
        };
        steps.push(next.plan);
        let both = Candidate {
            plan: BitmapPlan::And(steps),
            share: chosen.share * next.share,
            cost: chosen.cost + next.cost + chosen.share * prices.cold_rows * POSTING_COST,
            conditions: [&chosen.conditions[..], &next.conditions].concat(),
            is_guess: chosen.is_guess || next.is_guess,
            lacks_files: chosen.lacks_files,
        };
        if total(&both) < total(&chosen) { both } else { chosen }
    })
}

fn of_or<'a>(prices: &Prices, scope: &[Tree<'a>], condition: usize) -> Option<Candidate<'a>> {
    let of_arm = |own: Vec<_>| choose(prices, &[&own, scope].concat(), own.len());
    let arms = bitmap::arms(scope[condition])?.into_iter().map(of_arm).collect::<Option<Vec<_>>>()?;
    let mut shared_requests =
        Vec::from_iter(arms.iter().filter(|arm| arm.is_one_search()).map(|arm| arm.plan.first_index()));
    let searches = shared_requests.len();
    shared_requests.sort_unstable();
    shared_requests.dedup();
    let is_applied = |outer: &Tree| arms.iter().all(|arm| arm.conditions.contains(outer));
    Some(Candidate {
        share: 1.0 - arms.iter().map(|arm| 1.0 - arm.share).product::<f64>(),
        cost: arms.iter().map(|arm| arm.cost).sum::<f64>() - (searches - shared_requests.len()) as f64 * SEEK_COST,
        conditions: scope.iter().copied().filter(is_applied).chain([scope[condition]]).collect(),
        is_guess: arms.iter().any(|arm| arm.is_guess) && arms.iter().all(|arm| arm.share <= GUESSED_SHARE_MAX),
        lacks_files: arms.iter().any(|arm| arm.lacks_files),
        plan: BitmapPlan::Or { condition, arms: arms.into_iter().map(|arm| arm.plan).collect() },
    })
}

impl Candidate<'_> {
    /// Whether the candidate only searches one B-tree or hash index, which needs no bitmap.
    pub fn is_one_search(&self) -> bool {
        matches!(self.plan, BitmapPlan::Ranges { .. })
    }
}

fn of_ranges<'a>(
    prices: &Prices,
    (index, info): (&ColdIndex, Tree<pg_sys::IndexOptInfo>),
    scope: &[Tree<'a>],
    own: usize,
) -> Option<Candidate<'a>> {
    let ranges = Ranges::new(prices, (index, info), scope);
    let is_implied_by_arm = !info.indpred().is_empty() && !info.pred_ok();
    (is_implied_by_arm || scope[..own].iter().any(|it| ranges.applies(*it))).then_some(())?;
    let (rows, has_lists) = (ranges.rows(false), ranges.search.listed.len() == index.parts.len());
    Some(Candidate {
        plan: BitmapPlan::Ranges { index: index.oid.to_u32(), variant: index.variant },
        share: (rows / prices.cold_rows).min(1.0),
        cost: SEEK_COST + rows * if has_lists { POSTING_COST } else { ENTRY_COST },
        conditions: scope.iter().copied().filter(|it| ranges.applies(*it)).collect(),
        is_guess: false,
        lacks_files: index.was_declined_recently(),
    })
}

fn of_gin<'a>(
    prices: &Prices,
    (index, info): (&ColdIndex, Tree<pg_sys::IndexOptInfo>),
    scope: &[Tree<'a>],
    at: usize,
) -> Option<Candidate<'a>> {
    gin::Condition::new(&index.parts, prices.relid(), scope[at]).filter(|it| may_narrow(index, it))?;
    let own_share = prices.share(&scope[at..=at]);
    let share = own_share * prices.share(&info.indpred().to_vec());
    let is_guess =
        own_share <= GUESSED_SHARE_MAX || !super::statistics::are_known(prices.root, prices.relid(), scope[at]);
    Some(Candidate {
        plan: BitmapPlan::Gin { index: index.oid.to_u32(), condition: at },
        share,
        cost: GIN_REQUESTS * (SEEK_COST + share * prices.cold_rows * POSTING_COST),
        conditions: vec![scope[at]],
        is_guess,
        lacks_files: index.was_declined_recently(),
    })
}

/// Returns false if the operand is known to need every row, as a pattern of two letters does with trigrams.
fn may_narrow(index: &ColdIndex, condition: &gin::Condition) -> bool {
    let constant = condition.operand.value.downcast::<pg_sys::Const>();
    let Some(constant) = constant.filter(|it| !it.constisnull() && !condition.is_array) else { return true };
    catalog::with_relation(index.oid, pg_sys::NoLock, |opened| {
        // SAFETY: the part belongs to this index, and the constant is the operand of the strategy.
        let query =
            unsafe { gin::Class::new(opened, &condition.part).query(condition.strategy, constant.constvalue()) };
        let keys = Vec::from_iter(query.ranges.iter().map(|it| Key { rows: it.as_ref().map(|_| 0), is_exact: false }));
        inverted::Query { keys: &keys, matches: &|known| query.matches(known) }.required_keys().is_some()
    })
}
