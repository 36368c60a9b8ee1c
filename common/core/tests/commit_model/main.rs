//! Model-checks the commit protocol for REST catalogs, with the decisions of `coldfront_core::commit::rules`.
//!
//! The model has one table. It does not cover `take_over()`, copies that write, or a catalog that loses commits.

mod catalog;
mod properties;
mod system;

use stateright::{Checker, HasDiscoveries, Model, Property, UniformChooser};
use system::{Action, Budget, Flaw, Network, Setup, State, Work};

const READS_FIT: &str = "every read fits its heap";
const APPLIES_ONCE: &str = "nothing acknowledged is lost or applied twice";
const SERIAL_UPDATES: &str = "two commits never change the same version of a row";
const SETTLES: &str = "everything is eventually published and untagged";

impl Model for Setup {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::new(*self, false), State::new(*self, true)]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        state.actions(actions);
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        state.after(action)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(READS_FIT, |_, state: &State| state.reads_fit()),
            Property::always(APPLIES_ONCE, |_, state: &State| state.applies_once()),
            Property::always(SERIAL_UPDATES, |_, state: &State| state.updates_are_serial()),
            Property::always(SETTLES, |_, state: &State| state.settles()),
        ]
    }
}

fn setup(servers: u64, budget: Budget) -> Setup {
    Setup {
        servers,
        is_synchronous: true,
        works: &[Work::Append, Work::Update, Work::AlterSchema, Work::SetProperty],
        flaw: None,
        budget,
    }
}

fn without_faults(transactions: u8) -> Budget {
    Budget { transactions, ..Budget::default() }
}

fn must_hold(what: &str, checker: &impl Checker<Setup>) {
    println!("{what}: {} states, up to {} steps", checker.unique_state_count(), checker.max_depth());
    if let Some((property, path)) = checker.discoveries().into_iter().next() {
        panic!("{what}: property violated: {property}\n{:?}", path.into_actions());
    }
}

/// Explores the orders of this many transactions breadth first, with a few faults at a time and a limit for each run.
fn all_orders(transactions: u8, states: usize) {
    let none = without_faults(transactions);
    let failover = setup(1, Budget { promotions: 1, late_requests: 1, ..none });
    let runs = [
        (
            "old reader, foreign writer, expiry",
            setup(1, Budget { old_readers: 1, foreign_commits: 1, expiries: 1, ..none }),
        ),
        ("branch, late request", setup(1, Budget { branch_commits: 1, late_requests: 1, ..none })),
        ("crash, late request", setup(1, Budget { crashes: 1, late_requests: 1, ..none })),
        ("2 servers, crash", setup(2, Budget { crashes: 1, ..none })),
        ("2 servers, late request", setup(2, Budget { late_requests: 1, ..none })),
        ("synchronous failover, crash", setup(1, Budget { promotions: 1, crashes: 1, ..none })),
        ("synchronous failover, late request", failover),
        ("lossy failover, late request", Setup { is_synchronous: false, ..failover }),
    ];
    for (what, setup) in runs {
        let checker = setup.checker().target_state_count(states).finish_when(HasDiscoveries::AnyFailures);
        must_hold(what, &checker.spawn_bfs().join());
    }
}

/// Simulates long histories with all faults.
fn random_orders(states: usize, seed: u64) {
    let budget = Budget {
        transactions: 8,
        old_readers: 3,
        crashes: 2,
        late_requests: 3,
        foreign_commits: 2,
        branch_commits: 2,
        expiries: 2,
        promotions: 2,
    };
    for is_synchronous in [true, false] {
        let checker = Setup { is_synchronous, ..setup(2, budget) }.checker().target_state_count(states);
        let what = format!("all faults, synchronous: {is_synchronous}, seed {seed}");
        must_hold(&what, &checker.spawn_simulation(seed, UniformChooser).join());
    }
}

#[test]
fn small_commit_runs() {
    all_orders(2, 25_000);
    random_orders(10_000, 1);
}

#[test]
#[ignore = "takes minutes: make model"]
fn large_commit_runs() {
    all_orders(2, usize::MAX);
    all_orders(3, 4_000_000);
    random_orders(1_000_000, std::time::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_secs()));
}

#[test]
fn each_safeguard_of_a_commit_is_needed() {
    let [one, two, three] = [1, 2, 3].map(without_faults);
    let cases = [
        (Flaw::CatalogFirst, READS_FIT, setup(1, Budget { crashes: 1, ..one })),
        (Flaw::OnlyMainIsCompared, SETTLES, setup(1, Budget { branch_commits: 1, ..one })),
        (Flaw::NoTag, SERIAL_UPDATES, setup(2, two)),
        (Flaw::TagWithoutOwner, SERIAL_UPDATES, setup(1, Budget { crashes: 1, late_requests: 1, ..three })),
        (Flaw::NoWaitForStandby, SETTLES, setup(1, Budget { crashes: 1, promotions: 1, ..one })),
        (Flaw::NoSecondInspection, SETTLES, setup(1, Budget { late_requests: 1, ..one })),
    ];
    for (flaw, property, setup) in cases {
        let checker = Setup { flaw: Some(flaw), works: &[Work::Update], ..setup }
            .checker()
            .finish_when(HasDiscoveries::AllOf([property].into()));
        let path = checker.spawn_bfs().join().discovery(property);
        println!("{flaw:?}: {:?}", path.unwrap_or_else(|| panic!("{flaw:?} goes undetected")).into_actions());
    }
}

/// A commit that sets only a property does not invalidate the requests that are still in flight.
#[test]
fn a_late_commit_may_reset_the_stamp_unless_its_heap_part_was_lost() {
    let setup =
        Setup { is_synchronous: false, ..setup(1, Budget { late_requests: 1, promotions: 1, ..without_faults(2) }) };
    let begin = |work, changes_heap| Action::Begin { node: 0, work, changes_heap };
    let [next, delay] = [Network::Prompt, Network::Delayed].map(|network| Action::Continue(0, network));
    for start in [&[begin(Work::AlterSchema, false), delay][..], &[begin(Work::Append, true), next, delay]] {
        let actions = [start, &[Action::Promote, begin(Work::SetProperty, true), next, next, next, Action::Deliver(0)]];
        let state = actions.concat().into_iter().try_fold(State::new(setup, true), |state, action| state.after(action));
        assert!(state.is_some_and(|state| state.reads_fit() && state.settles()), "{start:?}");
    }
}
