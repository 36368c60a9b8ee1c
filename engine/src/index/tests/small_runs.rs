//! Abridged runs and omitted filters: their answers, their sizes, and how seldom they need a data file.

use std::collections::BTreeSet;
use std::fs::{self, File};

use coldfront_core::index::key::{self, Order};
use coldfront_core::index::requests::Build;
use coldfront_core::index::seek::{Range, Seek, Task};
use coldfront_core::index::{Column, Keys, filter};
use coldfront_core::types::ColumnType;
use fastrand::Rng;
use parquet::file::properties::WriterProperties;

use super::world::{Row, World, key_of};
use crate::index::Lookup;
use crate::index::files::packs::GROUP_MAX;

/// Makes the row with a serial number.
type Rows = fn(&mut Rng, i64) -> Row;

const RANDOM: Rows = |random, _| (random.i64(..), None);
const TIMES: Rows = |random, serial| ((serial << 26) + random.i64(0..1 << 26), None);
const CUSTOMERS: Rows = |random, serial| (TIMES(random, serial).0, Some(format!("customer {:02}", random.u8(..40))));
/// As in a version 7 UUID, bursts of keys begin with the same time.
const BURSTS: Rows = |random, serial| (0, Some(format!("{:012x}{:016x}", serial / 700 * 86_400_000, random.u64(..))));
const ADDRESSES: Rows = |random, _| {
    let host = ["a.example", "www.example.com/a/path/that/many/share"][usize::from(random.u8(..4) > 0)];
    (0, Some(format!("https://{host}/{:032x}", random.u128(..))))
};

fn world_with_index(columns: &[(&str, bool)]) -> World {
    let mut world = World::new();
    let key = |&(name, is_descending): &(&str, bool)| {
        let ty = if name == "k" { ColumnType::Int8 } else { ColumnType::Text };
        (Column { name: name.into(), ty }, Order { is_descending, nulls_first: is_descending })
    };
    world.index.keys = Keys::Stored(columns.iter().map(key).collect());
    let pages = WriterProperties::builder().set_write_batch_size(64).set_data_page_row_count_limit(256);
    world.properties = pages.set_dictionary_enabled(false).build();
    world
}

fn add(world: &mut World, random: &mut Rng, rows: Rows, serials: std::ops::Range<i64>) {
    world.add_rows(&Vec::from_iter(serials.map(|serial| rows(random, serial))));
}

fn abridged_rows(world: &World) -> u64 {
    world.target().index.runs().iter().map(|run| run.abridged_rows()).sum()
}

fn point(key: Vec<u8>) -> Range {
    Range { high: key::after(key.clone()), low: key, ..Range::default() }
}

/// Returns a bound on, just beside or just before a key, where abridged rows are in doubt.
fn bound_near(random: &mut Rng, key: &[u8]) -> Vec<u8> {
    let (mut bound, at) = (key.to_vec(), key.len().saturating_sub(random.usize(1..6)));
    match random.u8(..4) {
        0 => return key::after(bound),
        1 => bound.truncate(at),
        2 => bound[at] = random.u8(..),
        _ => {}
    }
    bound
}

fn random_range(world: &World, random: &mut Rng) -> Range {
    let places = world.places();
    let first = random.usize(..places.len());
    let last = (first + [0, 1, 5, 60][random.usize(..4)]).min(places.len() - 1);
    match random.u8(..4) {
        0 => point(places[first].0.clone()),
        _ => Range {
            low: bound_near(random, &places[first].0),
            high: bound_near(random, &places[last].0),
            ..Range::default()
        },
    }
}

/// A list has all rows of a range, and few others.
fn check_list(world: &World, range: Range) {
    let within = world.places().into_iter().filter(|place| (&range.low..&range.high).contains(&&place.0));
    let expected: BTreeSet<_> = within.map(|place| (place.1, place.2 as u32)).collect();
    let runs = world.target().index.runs().len();
    let seek = Seek { ranges: vec![range], rows_max: u32::MAX, task: Task::List { within: None }, ..Seek::default() };
    let listed: BTreeSet<_> = world.seek(&seek).0.positions.unwrap().rows().collect();
    assert!(listed.is_superset(&expected) && listed.len() <= expected.len() + 2 * GROUP_MAX * runs);
}

/// Returns a test for whether a backend would have to ask the engine about a key.
fn filters(world: &World) -> impl Fn(&[u8]) -> bool + use<> {
    let filters = world.cover(Build::Wait).filters.unwrap();
    let all = Vec::from_iter(filters.into_iter().map(|filter| (File::open(&filter.path).unwrap(), filter)));
    move |key| {
        let mut spanning = all.iter().filter(|(_, filter)| filter.spans(key));
        spanning.any(|(file, filter)| filter.is_dense() || filter.may_contain(file, filter::hash(key)).unwrap())
    }
}

/// The sizes of the files lead to abridged and whole runs side by side, and to merges of both kinds.
fn agrees_with_the_map(seed: u64, columns: &[(&str, bool)], rows: Rows) {
    let (mut world, mut random, mut serial) = (world_with_index(columns), Rng::with_seed(seed), 0);
    for (round, count) in [2500, 40, 2100, 3200, 300, 2050].into_iter().enumerate() {
        add(&mut world, &mut random, rows, serial..serial + count);
        serial += count;
        if round == 4 {
            world.version.staged.remove(0);
        }
        // These requests also race with the merges.
        world.cover(Build::Wait);
        for is_backward in [false, true, false, true] {
            let ranges = (0..4).map(|_| random_range(&world, &mut random)).collect();
            let (rows_max, rows_per_range_max) = (random.u32(1..60), random.u32(1..30));
            world.check(Seek { ranges, is_backward, rows_max, rows_per_range_max, ..Seek::default() }, |_| {});
        }
        world.settle();
        (0..8).for_each(|_| check_list(&world, random_range(&world, &mut random)));
    }
    let runs = world.target().index.runs();
    assert!(runs[0].members.len() > 1 && runs[0].is_abridged(), "seed {seed}");
    world.restart();
    world.check_all();
    world.settle();
    let passes = filters(&world);
    assert!(world.places().iter().all(|place| passes(&place.0)));
    assert_eq!(world.owner().verify(&world.version, &world.index, &|| false).unwrap(), 0);
}

#[test]
fn random_keys_agree_with_a_map() {
    agrees_with_the_map(1, &[("k", false)], RANDOM);
}

#[test]
fn falling_times_agree_with_a_map() {
    agrees_with_the_map(2, &[("k", true)], TIMES);
}

#[test]
fn keys_of_two_columns_agree_with_a_map() {
    agrees_with_the_map(3, &[("s", false), ("k", true)], CUSTOMERS);
}

#[test]
fn keys_with_common_prefixes_agree_with_a_map() {
    agrees_with_the_map(4, &[("s", false)], BURSTS);
    agrees_with_the_map(5, &[("s", true)], ADDRESSES);
}

#[test]
fn repeated_and_nearly_equal_keys_agree_with_a_map() {
    agrees_with_the_map(6, &[("k", false)], |random, _| {
        let cluster = if random.u8(..50) == 0 { random.u64(..5) } else { random.u64(..6000) };
        ((Rng::with_seed(cluster).i64(..) ^ i64::from(random.u8(..40) == 0)), None)
    });
}

#[test]
fn nulls_and_keys_of_any_length_agree_with_a_map() {
    agrees_with_the_map(7, &[("s", false), ("k", false)], |random, _| {
        let length = [0, 1, 3, 30, 900][random.usize(..5)];
        let text = (0..length).map(|_| ['\0', 'a', 'b', 'é'][random.usize(..4)]).collect();
        (random.i64(..), (random.u8(..9) > 0).then_some(text))
    });
}

#[test]
fn runs_that_share_a_file_return_its_rows_once() {
    let (mut world, mut random) = (world_with_index(&[("k", false)]), Rng::with_seed(8));
    add(&mut world, &mut random, RANDOM, 0..1500);
    add(&mut world, &mut random, RANDOM, 0..1500);
    let target = world.target();
    target.note_use();
    let state = target.table.state(&world.version, &|| false).unwrap();
    let files = Vec::from_iter(state.files.iter());
    for files in [&files[..], &files[..1], &files[..]] {
        target.index_files(&state.io, files, &|| false).unwrap();
    }
    assert_eq!(Vec::from_iter(target.index.runs().iter().map(|run| run.is_abridged())), [true, true, false]);
    for is_backward in [false, true] {
        let ranges = (0..20).map(|_| random_range(&world, &mut random)).collect();
        world.check(Seek { ranges, is_backward, rows_max: 50, rows_per_range_max: 7, ..Seek::default() }, |_| {});
    }
    world.check_all();
}

#[test]
fn abridged_runs_are_small_and_absent_keys_seldom_need_a_data_file() {
    const COUNT: i64 = 8000;
    let (on_k, on_s, on_both) = (&[("k", false)][..], &[("s", false)][..], &[("s", false), ("k", false)][..]);
    for (columns, rows, bytes_max) in [
        (on_k, RANDOM, 3.2),
        (on_k, TIMES, 1.5),
        (on_both, CUSTOMERS, 2.8),
        (on_s, BURSTS, 4.2),
        (on_s, ADDRESSES, 5.8),
    ] {
        let (mut world, mut random) = (world_with_index(columns), Rng::with_seed(9));
        world.index.is_unique = false;
        add(&mut world, &mut random, rows, 0..COUNT);
        let bytes = world.cover(Build::Wait).bytes as f64 / COUNT as f64;
        let lookup = Lookup::new(world.owner(), &world.version, 0, &world.index, &[]);
        let state = lookup.state(&world.version, &|| false).unwrap().unwrap();
        let needs_data_file = |serial: &i64| {
            let ranges = vec![point(world.key(&rows(&mut random, *serial)))];
            lookup.seek_now(&state, &Seek { ranges, rows_max: 9, rows_per_range_max: 9, ..Seek::default() }).is_none()
        };
        let reads = (0..COUNT).step_by(4).filter(needs_data_file).count();
        assert!(bytes < bytes_max && reads < 70, "{columns:?} has {bytes} bytes a row, and {reads} reads");
    }
}

#[test]
fn keys_stay_whole_if_little_is_gained_or_columns_are_included() {
    let mut random = Rng::with_seed(10);
    let mut dense = Vec::from_iter(0..3000);
    random.shuffle(&mut dense);
    let few = Vec::from_iter((0..3000).map(|row| Rng::with_seed(row % 100).i64(..)));
    let sparse = Vec::from_iter((0..3000).map(|_| random.i64(..)));
    for (keys, includes, is_abridged) in
        [(&dense, false, false), (&few, false, false), (&sparse, true, false), (&sparse, false, true)]
    {
        let mut world = World::new();
        world.index.included.extend(includes.then(|| Column { name: "v".into(), ty: ColumnType::Text }));
        world.add(keys.iter().copied());
        world.cover(Build::Wait);
        let seek = Seek { ranges: vec![point(key_of(keys[0]))], rows_max: 1, rows_per_range_max: 1, ..Seek::default() };
        assert_eq!((abridged_rows(&world) > 0, world.seek(&seek).0.is_abridged), (is_abridged, is_abridged));
    }
}

#[test]
fn a_merge_that_cannot_read_a_file_leaves_the_runs_and_holds_up_no_other() {
    let (mut world, mut random) = (World::new(), Rng::with_seed(11));
    add(&mut world, &mut random, RANDOM, 0..2500);
    world.cover(Build::Wait);
    let path = world.version.staged[0].file.file_path().to_owned();
    let bytes = fs::read(&path).unwrap();
    fs::remove_file(&path).unwrap();
    world.empty_cache();
    for _ in 0..4 {
        add(&mut world, &mut random, RANDOM, 0..100);
        world.cover(Build::Wait);
        world.settle();
    }
    assert_eq!(Vec::from_iter(world.target().index.runs().iter().map(|run| run.rows())), [2500, 400]);
    fs::write(&path, bytes).unwrap();
    world.check_all();
}

#[test]
fn consecutive_keys_need_no_filter() {
    let with_holes = (0..2900).filter(|key| key % 100 != 7).collect();
    let two_series = (0..1000).chain(50_000..51_000).collect();
    let many_series = (0..2000).map(|row| row + row / 50 * 10_000).collect();
    for (keys, passing_max, has_filter) in [(with_holes, 29, false), (two_series, 0, false), (many_series, 1200, true)]
    {
        let (mut world, keys): (_, BTreeSet<i64>) = (World::new(), keys);
        world.add(keys.iter().copied());
        assert_eq!(world.cover(Build::Wait).bytes > keys.len() as u64, has_filter);
        let passes = filters(&world);
        assert!(keys.iter().all(|key| passes(&key_of(*key))));
        assert!((-9..60_000).filter(|key| !keys.contains(key) && passes(&key_of(*key))).count() <= passing_max);
        // The merged run has other keys, which decide anew.
        world.add((0..2000).map(|row| 3 * row));
        world.cover(Build::Wait);
        world.settle();
        let passes = filters(&world);
        assert!(world.target().index.runs().len() == 1 && world.places().iter().all(|place| passes(&place.0)));
    }
}
