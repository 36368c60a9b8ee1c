//! Simulates servers, copies, standbys, backup jobs and administrators in random order. Each server and each retained backup
//! must keep all its objects, everything else must go in the end, and no rule may be dispensable.

use std::cell::Cell;
use std::collections::BTreeMap;

use fastrand::Rng;

use super::*;

const HOUR_MS: i64 = DAY_MS / 24;
const BEGIN_MS: i64 = 1_800_000_000_000;
const SEEDS: u64 = 150;
const STEPS: usize = 600;

/// A rule of this module, or one of `lists.sql`, `horizon.sql` and `check_buckets.sql`, which the model imitates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Dropped {
    Rule(Rule),
    /// A horizon is not later than the state of a standby.
    Standbys,
    /// The server records a standby that no run of the job sees.
    NotesOfStandbys,
    /// A run gives up only what a run of some days before has given up too.
    Confirmation,
    /// The same holds for a released day.
    ConfirmedReleases,
    /// The database remembers a kept day that has not reached the bucket.
    DaysInDatabase,
    /// `check()` tells a server that it has no list.
    WarningOfNoList,
    /// `check()` says where a silent server ran.
    Places,
}

thread_local! {
    static DROPPED: Cell<Option<Dropped>> = const { Cell::new(None) };
}

pub(super) fn is_dropped(rule: Rule) -> bool {
    !holds(Dropped::Rule(rule))
}

fn holds(rule: Dropped) -> bool {
    DROPPED.get() != Some(rule)
}

/// The arguments of a run of the job.
#[derive(Clone, Default)]
struct Request {
    at_ms: i64,
    oldest_ms: i64,
    released_days_ms: BTreeSet<i64>,
}

/// What a backup contains.
#[derive(Clone, Default)]
struct State {
    objects: BTreeSet<String>,
    listed_at_ms: Option<i64>,
    inherited_ms: Option<i64>,
    kept_days_ms: BTreeSet<i64>,
    released_days_ms: BTreeSet<i64>,
    requests: Vec<Request>,
    has_left: bool,
}

impl State {
    /// Records the arguments of a run, and returns the oldest backup and the released days that are in force.
    fn request(&mut self, now_ms: i64, oldest_ms: i64, is_at_once: bool) -> (i64, Vec<i64>) {
        if is_at_once || !holds(Dropped::Confirmation) {
            self.requests.clear();
        } else if self.requests.is_empty() {
            self.requests.push(Request::default());
        }
        let is_old = |request: &Request| request.at_ms <= now_ms - 3 * DAY_MS && !self.has_left;
        self.requests.drain(..self.requests.iter().rposition(is_old).unwrap_or(0));
        self.requests.push(Request { at_ms: now_ms, oldest_ms, released_days_ms: self.released_days_ms.clone() });
        let is_released = |day: &i64| {
            self.requests.iter().all(|it| it.released_days_ms.contains(day)) || !holds(Dropped::ConfirmedReleases)
        };
        let confirmed_ms = self.requests.iter().map(|request| request.oldest_ms).min().unwrap_or_default();
        (confirmed_ms, self.released_days_ms.iter().copied().filter(is_released).collect())
    }
}

/// A primary with its standby and its backup job. It outlives the names of its lists.
#[derive(Default)]
struct Site {
    id: usize,
    name: String,
    state: State,
    /// Objects that are in the bucket, and that the server has yet to record.
    uploading: Vec<(String, i64)>,
    stopped_until_ms: i64,
    /// A server with a read-only key, or with a network that is down, leaves no lists.
    silent_until_ms: i64,
    /// The time and the state that a delayed standby has reached.
    standby: Option<(i64, State)>,
    /// Whether that standby is disconnected whenever the job runs.
    standby_is_away: bool,
    /// Whether the job passes `--at-once`.
    is_hasty: bool,
    backups: Vec<(i64, State)>,
    /// `None` if the job never runs `expire-bucket`.
    retention_days: Option<i64>,
    /// The days whose backups the job keeps, and whether a run has succeeded since it has passed each one.
    yearly: BTreeMap<i64, bool>,
}

#[derive(Default)]
struct World {
    now_ms: i64,
    sites: Vec<Site>,
    /// The site of each name that has ever been chosen.
    places: BTreeMap<String, usize>,
    objects: BTreeSet<String>,
    entries: BTreeMap<Entry, (List, Option<Expiry>)>,
    unnamed: Option<Expiry>,
    removed: usize,
}

fn key(url: String) -> String {
    url.trim_start_matches('/').to_owned()
}

fn day_of(time_ms: i64) -> i64 {
    time_ms - time_ms % DAY_MS
}

impl World {
    /// Begins with a server whose job has kept a day under release 0.6.0.
    fn new(dice: &mut Rng) -> Self {
        let mut world = Self { now_ms: BEGIN_MS, ..Self::default() };
        world.add_site(Vec::new(), dice);
        world.upload(0);
        let (site, day) = (&mut world.sites[0], day_of(BEGIN_MS));
        site.state.objects.clone_from(&world.objects);
        site.backups.push((BEGIN_MS, site.state.clone()));
        site.yearly.insert(day, true);
        site.retention_days = dice.choice([0, 3, 10, 30]);
        world.unnamed = Some(Expiry { kept_days_ms: vec![day], ..Expiry::default() });
        world
    }

    /// Starts a new cluster, or a copy of the last of these backups, whose job keeps them all.
    fn add_site(&mut self, backups: Vec<(i64, State)>, dice: &mut Rng) {
        let state = backups.last().map(|(_, state)| state.clone()).unwrap_or_default();
        let retention_days = dice.choice([None, Some(0), Some(0), Some(1), Some(20), Some(40)]).flatten();
        // Its settings turn the lists off until the administrator follows the remedy.
        let silent_until_ms = if dice.bool() && !holds(Dropped::WarningOfNoList) { i64::MAX } else { 0 };
        // A copy leaves no list in a bucket that its original had left, so the earlier backups remain those of the original.
        let (id, backups) = (self.places.len(), if state.has_left { Vec::new() } else { backups });
        let is_hasty = dice.bool();
        self.sites.push(Site { id, state, backups, retention_days, silent_until_ms, is_hasty, ..Site::default() });
        self.start(self.sites.len() - 1);
    }

    /// Clones a running machine. The clone's job gives up all that it can before the next lists reveal the two to each other.
    fn clone_running(&mut self, at: usize, dice: &mut Rng) {
        let (Site { name, state, standby, .. }, id, clone) = (&self.sites[at], self.places.len(), self.sites.len());
        let (name, state, standby) = (name.clone(), state.clone(), standby.clone());
        self.sites.push(Site { id, name: name.clone(), state, standby, retention_days: Some(0), ..Site::default() });
        self.sites[at].state.kept_days_ms.clone().into_iter().for_each(|day| self.release_day(clone, day));
        for _ in 0..2 {
            self.run_job(clone);
            self.now_ms += 12 * HOUR_MS;
        }
        let (first, second) = if dice.bool() { (at, clone) } else { (clone, at) };
        self.places.insert(name, self.sites[first].id);
        self.leave_list(first);
        self.start(second);
    }

    /// The server chooses a new name after a reboot, a failover or a restore.
    fn start(&mut self, at: usize) {
        let site = &mut self.sites[at];
        site.name = format!("s{}", self.places.len());
        self.places.insert(site.name.clone(), site.id);
        site.state.inherited_ms = site.state.listed_at_ms.take().or(site.state.inherited_ms);
        site.uploading.clear();
        if site.silent_until_ms != i64::MAX {
            self.leave_list(at);
        }
    }

    fn new_entry(&mut self, name: &str, kind: Kind) -> Entry {
        self.now_ms += 1;
        Entry::new(name, kind, self.now_ms)
    }

    fn add_entry(&mut self, name: &str, kind: Kind, keys: BTreeSet<String>) {
        let entry = self.new_entry(name, kind);
        self.entries.insert(entry, (List { keys, ..List::default() }, None));
    }

    fn leave_list(&mut self, at: usize) {
        let Site { name, state, .. } = &self.sites[at];
        if !state.has_left {
            self.add_entry(&name.clone(), Kind::List, state.objects.clone());
            self.sites[at].state.listed_at_ms = Some(self.now_ms);
        }
    }

    fn leave_bucket(&mut self, at: usize) {
        self.sites[at].state.objects.clear();
        self.sites[at].uploading.clear();
        self.leave_list(at);
        self.add_entry(&self.sites[at].name.clone(), Kind::Departure, BTreeSet::new());
        self.sites[at].state.has_left = true;
    }

    fn upload(&mut self, at: usize) {
        let object = key(layout::new_file("", "x.parquet", self.now_ms));
        self.objects.insert(object.clone());
        self.sites[at].uploading.push((object, self.now_ms));
    }

    fn census(&self) -> Census {
        let entries: Vec<Entry> = self.entries.keys().cloned().collect();
        let server = |entries: &[Entry]| {
            let last = |kind| entries.iter().rfind(|entry| entry.kind == kind).map(|entry| &self.entries[entry]);
            Server {
                entries: entries.to_vec(),
                horizon: last(Kind::Horizon).and_then(|(_, horizon)| horizon.clone()),
                needs_nothing: last(Kind::List).is_some_and(|(list, _)| list.keys.is_empty()),
            }
        };
        let servers = entries.chunk_by(|one, next| one.server == next.server).map(server).collect();
        Census { servers, unnamed: self.unnamed.clone(), now_ms: self.now_ms }
    }

    /// The administrator dismisses each server that `check()` calls silent, if the remedy applies to its place: that site
    /// is gone, or is in the bucket under another name.
    fn follow_remedies(&mut self, at: usize) {
        let census = self.census();
        let is_in_bucket = |name: &str| census.servers.iter().any(|server| server.name() == name);
        for server in census
            .servers
            .iter()
            .filter(|it| !it.is_dismissed() && it.name() != self.sites[at].name)
            .collect::<Vec<_>>()
        {
            let site = self.sites.iter().find(|site| site.id == self.places[server.name()]);
            let is_gone = site.is_none_or(|site| site.name != server.name() && is_in_bucket(&site.name));
            if server.last_entry().time_ms < self.now_ms - 2 * DAY_MS && (is_gone || !holds(Dropped::Places)) {
                self.add_entry(server.name(), Kind::Dismissal, BTreeSet::new());
            }
        }
    }

    /// Passes `--keep-at` once, for the day of the newest backup.
    fn keep_day(&mut self, at: usize, is_reachable: bool) {
        let site = &mut self.sites[at];
        let Some(day) = site.backups.last().map(|(time, _)| day_of(*time)) else { return };
        // A day that has been released may lack objects, and a restore would release it again.
        if site.retention_days.is_none() || site.state.released_days_ms.contains(&day) {
            return;
        }
        site.yearly.entry(day).or_insert(false);
        if is_reachable || holds(Dropped::DaysInDatabase) {
            site.state.kept_days_ms.insert(day);
        }
        if is_reachable {
            self.run_job(at);
        }
    }

    fn release_day(&mut self, at: usize, day: i64) {
        let site = &mut self.sites[at];
        site.yearly.remove(&day);
        site.state.kept_days_ms.remove(&day);
        site.state.released_days_ms.insert(day);
    }

    fn run_job(&mut self, at: usize) {
        let Some(days) = self.sites[at].retention_days else { return };
        let (oldest_ms, site) = (self.now_ms - days * DAY_MS, &mut self.sites[at]);
        site.backups.retain(|(time, _)| *time >= oldest_ms || site.yearly.contains_key(&day_of(*time)));
        let is_at_once = site.is_hasty;
        self.expire(at, oldest_ms, is_at_once);
    }

    /// Passes today as the oldest backup, and corrects that only after the other jobs have run for days.
    fn mistype_date(&mut self, at: usize) {
        self.expire(at, self.now_ms, false);
        self.now_ms += 4 * DAY_MS;
        (0..self.sites.len()).filter(|other| *other != at).for_each(|other| self.run_job(other));
        self.run_job(at);
    }

    fn expire(&mut self, at: usize, oldest_ms: i64, is_at_once: bool) {
        let entry = self.new_entry(&self.sites[at].name.clone(), Kind::Horizon);
        let site = &mut self.sites[at];
        site.yearly.values_mut().for_each(|is_recorded| *is_recorded = true);
        let (oldest_ms, released_days_ms) = site.state.request(self.now_ms, oldest_ms, is_at_once);
        let is_known = holds(Dropped::Standbys) && (!site.standby_is_away || holds(Dropped::NotesOfStandbys));
        let standby = site.standby.as_ref().filter(|_| is_known);
        let stated = Expiry {
            oldest_backup_ms: standby.map_or(oldest_ms, |(time, _)| oldest_ms.min(*time)),
            kept_days_ms: site.state.kept_days_ms.iter().copied().collect(),
            released_days_ms,
            inherited_ms: site.state.inherited_ms,
            ..Expiry::default()
        };

        let mut census = self.census();
        let horizon = census.state(entry.clone(), stated);
        let State { kept_days_ms, released_days_ms, .. } = &mut self.sites[at].state;
        kept_days_ms.extend(horizon.kept_days_ms.iter().filter(|day| !released_days_ms.contains(day)));
        self.entries.insert(entry, (List::default(), Some(horizon.clone())));
        let (needed, obsolete) = census.split_entries();
        let mut kept = Kept::new(&needed, &horizon);
        needed.iter().for_each(|entry| kept.listed.extend(self.entries[entry].0.clone()));
        self.removed += self.objects.extract_if(.., |key| !kept.has(key)).count();
        obsolete.iter().for_each(|entry| drop(self.entries.remove(entry)));
        self.unnamed.take_if(|unnamed| census.is_settled(unnamed));
    }

    /// Recovers to an earlier time. The job still has the later backups.
    fn recover(&mut self, at: usize, dice: &mut Rng) {
        let site = &mut self.sites[at];
        let Some((_, state)) = dice.choice(&site.backups) else { return };
        (site.state, site.standby) = (state.clone(), None);
        // The administrator has seen the error of the run that could not record such a day.
        let lost: Vec<i64> = site.yearly.extract_if(.., |_, is_recorded| !*is_recorded).map(|(day, _)| day).collect();
        site.backups.retain(|(time, _)| !lost.contains(&day_of(*time)));
        self.start(at);
    }

    /// Dismisses a running server, and lets all jobs run before its next list.
    fn dismiss_by_mistake(&mut self, at: usize) {
        self.add_entry(&self.sites[at].name.clone(), Kind::Dismissal, BTreeSet::new());
        self.now_ms += 12 * HOUR_MS;
        (0..self.sites.len()).filter(|other| *other != at).for_each(|other| self.run_job(other));
        self.leave_list(at);
    }

    fn step(&mut self, action: u32, dice: &mut Rng) {
        self.now_ms += dice.i64(1..12 * HOUR_MS / self.sites.len() as i64);
        let (count, now_ms) = (self.sites.len(), self.now_ms);
        let at = dice.usize(..count);
        let site = &mut self.sites[at];
        let can_list = now_ms >= site.silent_until_ms && !site.state.has_left;
        let can_upload = site.state.listed_at_ms.is_some_and(|listed| now_ms - listed <= LIST_AGE_MAX_MS);
        match action {
            _ if now_ms < site.stopped_until_ms => {}
            0..40 if can_upload && !site.state.has_left => self.upload(at),
            40..70 => {
                let in_time = site.uploading.drain(..).filter(|(_, began)| now_ms - began <= UPLOAD_TIME_MAX_MS);
                site.state.objects.extend(in_time.map(|(object, _)| object));
            }
            70..90 => site.state.objects.retain(|_| dice.bool()),
            90..130 if can_list => self.leave_list(at),
            130..150 => site.backups.push((now_ms, site.state.clone())),
            150..170 => self.run_job(at),
            170..178 => self.follow_remedies(at),
            178..180 if can_list => {
                site.silent_until_ms = now_ms + dice.i64(0..10 * DAY_MS);
                if can_upload {
                    self.upload(at);
                    self.leave_list(at);
                }
            }
            180 => site.stopped_until_ms = now_ms + dice.i64(0..30 * DAY_MS),
            181 if count < 4 && dice.u32(..2 * count as u32) == 0 => {
                let backups = site.backups[..dice.usize(..=site.backups.len())].to_vec();
                self.add_site(backups, dice);
            }
            182 if at > 0 => drop(self.sites.remove(at)),
            183..186 => self.start(at),
            186..189 => self.recover(at, dice),
            189..192 if can_list && count > 1 => self.leave_bucket(at),
            192..194 if can_list => self.dismiss_by_mistake(at),
            194..196 if site.standby.is_none() || dice.u32(..8) == 0 => {
                (site.standby, site.standby_is_away) = (Some((now_ms, site.state.clone())), dice.bool());
            }
            196..198 => self.keep_day(at, dice.bool()),
            198 if let Some(day) = dice.choice(site.yearly.keys().copied().collect::<Vec<_>>()) => {
                self.release_day(at, day);
            }
            199 => site.retention_days = Some(dice.i64(0..40)),
            200 if can_list && count < 4 => self.clone_running(at, dice),
            201 if site.retention_days.is_some() => self.mistype_date(at),
            _ => {}
        }
    }

    fn is_whole(&self) -> bool {
        self.sites.iter().all(|site| {
            let earlier = site.backups.iter().chain(&site.standby).map(|(_, state)| state);
            earlier.chain([&site.state]).all(|state| state.objects.is_subset(&self.objects))
        })
    }

    /// Each site gives up all but its last day.
    fn give_up_the_past(&mut self) {
        let days = day_of(BEGIN_MS)..=self.now_ms;
        for at in 0..self.sites.len() {
            (self.sites[at].standby, self.sites[at].retention_days) = (None, Some(1));
            self.sites[at].is_hasty |= self.sites[at].state.has_left;
            days.clone().step_by(DAY_MS as usize).for_each(|day| self.release_day(at, day));
        }
        for _ in 0..5 {
            self.now_ms += 10 * DAY_MS;
            (0..self.sites.len()).for_each(|at| self.leave_list(at));
            (0..self.sites.len()).for_each(|at| self.run_job(at));
            self.follow_remedies(0);
        }
    }
}

/// Fails with the step that has lost an object.
fn play(seed: u64) -> Result<World, usize> {
    let mut dice = Rng::with_seed(seed);
    let mut world = World::new(&mut dice);
    // Each history has many of a few rare actions, and lacks the others.
    let rare: Vec<u32> = (0..4).map(|_| dice.u32(178..202)).chain([170, 181]).collect();
    for step in 0..STEPS {
        let action = if dice.u32(..8) == 0 { rare[dice.usize(..rare.len())] } else { dice.u32(..170) };
        let before = (world.removed, world.places.len());
        world.step(action, &mut dice);
        if (world.removed, world.places.len()) != before && !world.is_whole() {
            return Err(step);
        }
    }
    Ok(world)
}

#[test]
fn no_server_and_no_retained_backup_loses_an_object() {
    let mut removed = 0;
    for seed in 0..SEEDS {
        let mut world = play(seed).unwrap_or_else(|step| panic!("seed {seed}, step {step}"));
        removed += world.removed;
        world.give_up_the_past();
        let needed: BTreeSet<String> = world.sites.iter().flat_map(|site| site.state.objects.clone()).collect();
        assert_eq!(world.objects, needed, "seed {seed}");
        assert!(world.entries.len() <= 4 * world.sites.len() && world.unnamed.is_none(), "seed {seed}");
    }
    assert!(removed > 1000, "the expiries have removed only {removed} objects");
}

#[test]
fn dropping_any_rule_loses_an_object() {
    let rules = [
        Rule::OwnHorizon,
        Rule::InheritedHorizon,
        Rule::NoHorizon,
        Rule::InheritedWithoutHorizon,
        Rule::Orphans,
        Rule::Departure,
        Rule::Grace,
        Rule::KeptDays,
        Rule::Bequest,
        Rule::UploadsBeforeList,
        Rule::UploadsAfterList,
    ];
    let others = [
        Dropped::Standbys,
        Dropped::NotesOfStandbys,
        Dropped::Confirmation,
        Dropped::ConfirmedReleases,
        Dropped::DaysInDatabase,
        Dropped::WarningOfNoList,
        Dropped::Places,
    ];
    for rule in rules.map(Dropped::Rule).into_iter().chain(others) {
        DROPPED.set(Some(rule));
        let is_missed = (0..20 * SEEDS).any(|seed| play(seed).is_err());
        DROPPED.set(None);
        assert!(is_missed, "no history needs {rule:?}");
    }
}
