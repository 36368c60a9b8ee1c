//! Simulates servers, copies, backups and expiries in random order. Each server and each retained backup must keep all its
//! objects, and everything else must go in the end.

use std::collections::{BTreeMap, BTreeSet};

use super::*;

const HOUR_MS: i64 = DAY_MS / 24;
const BEGIN_MS: i64 = 1_800_000_000_000;

#[derive(Clone, Default)]
struct Server {
    name: String,
    objects: BTreeSet<String>,
    /// Objects that are in the bucket, and that the server has yet to record.
    uploading: Vec<(String, i64)>,
    listed_at_ms: Option<i64>,
    /// A server with a read-only key, or with a network that is down, leaves no lists.
    silent_until_ms: i64,
}

#[derive(Default)]
struct World {
    now_ms: i64,
    servers: Vec<Server>,
    /// The names of the servers that are gone.
    gone: Vec<String>,
    backups: Vec<(i64, BTreeSet<String>)>,
    objects: BTreeSet<String>,
    lists: BTreeMap<Entry, List>,
    expiry: Expiry,
    removed: usize,
}

fn key(url: String) -> String {
    url.trim_start_matches('/').to_owned()
}

impl World {
    fn add_server(&mut self, objects: BTreeSet<String>) {
        self.servers.push(Server { name: format!("s{}", self.now_ms), objects, ..Server::default() });
        self.leave_list(self.servers.len() - 1);
    }

    fn leave_list(&mut self, at: usize) {
        let server = &mut self.servers[at];
        let entry = Entry::parse(&key(layout::new_list("", &server.name, self.now_ms))).unwrap();
        self.lists.insert(entry, List { keys: server.objects.clone(), ..List::default() });
        server.listed_at_ms = Some(self.now_ms);
    }

    fn dismiss(&mut self, name: &str) {
        self.lists.insert(Entry::parse(&key(layout::new_dismissal("", name, self.now_ms))).unwrap(), List::default());
    }

    fn expire(&mut self, retention_days: i64) {
        self.expiry.oldest_backup_ms = self.now_ms - retention_days * DAY_MS;
        let Expiry { oldest_backup_ms, kept_days_ms, .. } = &self.expiry;
        let is_kept_day = |time: i64| kept_days_ms.iter().any(|day| (*day..day + DAY_MS).contains(&time));
        self.backups.retain(|(time, _)| time >= oldest_backup_ms || is_kept_day(*time));

        let entries: Vec<Entry> = self.lists.keys().cloned().collect();
        let (needed, obsolete) = split_entries(&entries, &self.expiry);
        let mut kept = Kept::new(&needed, &self.expiry);
        needed.iter().for_each(|entry| kept.listed.extend(self.lists[entry].clone()));
        self.removed += self.objects.extract_if(.., |key| !kept.has(key)).count();
        self.lists.retain(|entry, _| !obsolete.contains(&entry));
    }

    fn step(&mut self, dice: &mut fastrand::Rng) {
        self.now_ms += dice.i64(1..8 * HOUR_MS);
        let (at, now_ms) = (dice.usize(..self.servers.len()), self.now_ms);
        let (is_crowded, server) = (self.servers.len() > 3, &mut self.servers[at]);
        match dice.u32(..100) {
            0..20 if server.listed_at_ms.is_some_and(|listed| now_ms - listed <= LIST_AGE_MAX_MS) => {
                let object = key(layout::new_file("", "x.parquet", now_ms));
                self.objects.insert(object.clone());
                server.uploading.push((object, now_ms));
            }
            20..40 => {
                let in_time = server.uploading.drain(..).filter(|(_, began)| now_ms - began <= UPLOAD_TIME_MAX_MS);
                server.objects.extend(in_time.map(|(object, _)| object));
            }
            40..50 => server.objects.retain(|_| dice.u32(..4) > 0),
            50..70 if now_ms >= server.silent_until_ms => self.leave_list(at),
            70..72 => server.silent_until_ms = now_ms + dice.i64(..60 * DAY_MS),
            72..84 => self.backups.push((now_ms, server.objects.clone())),
            84..86 if !is_crowded && !self.backups.is_empty() => {
                self.add_server(self.backups[dice.usize(..self.backups.len())].1.clone());
            }
            // A failover.
            86..88 => {
                let former = self.servers.remove(at);
                self.gone.push(former.name);
                self.add_server(former.objects);
            }
            88..90 if at > 0 => self.gone.push(self.servers.remove(at).name),
            90..93 if let Some(name) = self.gone.pop() => self.dismiss(&name),
            93 => self.expiry.kept_days_ms.push(now_ms - now_ms % DAY_MS),
            94 if !self.expiry.kept_days_ms.is_empty() => drop(self.expiry.kept_days_ms.remove(0)),
            95.. => self.expire(dice.i64(0..30)),
            _ => {}
        }
    }
}

#[test]
fn no_server_and_no_retained_backup_loses_an_object() {
    let mut removed = 0;
    for seed in 0..100 {
        let (mut world, mut dice) = (World { now_ms: BEGIN_MS, ..World::default() }, fastrand::Rng::with_seed(seed));
        world.add_server(BTreeSet::new());
        for step in 0..1000 {
            world.step(&mut dice);
            let backups = world.backups.iter().map(|(_, objects)| objects);
            for needed in world.servers.iter().map(|server| &server.objects).chain(backups) {
                assert!(needed.is_subset(&world.objects), "seed {seed}, step {step}");
            }
        }
        removed += world.removed;

        std::mem::take(&mut world.gone).iter().for_each(|name| world.dismiss(name));
        world.expiry.kept_days_ms.clear();
        for _ in 0..2 {
            world.now_ms += 10 * DAY_MS;
            (0..world.servers.len()).for_each(|at| world.leave_list(at));
        }
        world.expire(1);
        let needed: BTreeSet<String> = world.servers.iter().flat_map(|server| server.objects.clone()).collect();
        assert_eq!(world.objects, needed, "seed {seed}");
        assert_eq!(world.lists.len(), 2 * world.servers.len(), "seed {seed}");
    }
    assert!(removed > 1000, "the expiries have removed only {removed} objects");
}
