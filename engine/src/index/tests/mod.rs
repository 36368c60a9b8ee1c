//! Compares lookups with a sorted map. In tests, segments and sort buffers are small. `engine/tests/index/` has the
//! comparisons with scans.

mod small_runs;
mod world;

use std::fs::{self, File};
use std::sync::Arc;

use coldfront_core::index::requests::Build;
use coldfront_core::index::seek::Seek;
use coldfront_core::index::{Column, Keys, filter, key};
use coldfront_core::types::ColumnType;
use parquet::basic::Compression;
use parquet::file::properties::{WriterProperties, WriterVersion};

use super::base::{MINUTE_MS, now_ms};
use super::{Lookup, merge, store};
use world::{World, key_of, range};

#[test]
fn lookups_agree_with_a_map_while_runs_are_merged() {
    let (mut world, mut random) = (World::new(), fastrand::Rng::with_seed(1));
    for round in 0..24 {
        let (first, count) = (random.i64(-300..300), if round % 8 < 2 { 7000 } else { random.i64(1..200) });
        world.add((0..count).map(|row| if round % 2 == 0 { first + row } else { random.i64(-300..300) }));
        if round % 5 == 4 {
            world.version.staged.remove(random.usize(..world.version.staged.len()));
        }
        for is_backward in [false, true] {
            let ranges = [0; 4].map(|_| random.i64(-320..320)).map(|low| range(low, low + random.i64(-1..9))).into();
            let (rows_max, rows_per_range_max) = (random.u32(1..90), random.u32(1..60));
            world.check(Seek { ranges, is_backward, rows_max, rows_per_range_max, ..Seek::default() }, |_| {});
        }
    }
    world.check_all();
    world.settle();
    let runs = world.target().index.runs();
    assert!(runs.len() <= 8 && runs[0].members.len() > 1 && runs[0].segments.len() > 1);
}

#[test]
fn a_resume_point_survives_a_rebuild() {
    let mut world = World::new();
    for _ in 0..4 {
        world.add([5, 6, 7, 5, 5]);
        world.cover(Build::Wait);
    }
    world.version.staged.remove(1);
    for is_backward in [false, true] {
        let seek =
            Seek { ranges: vec![range(0, 9)], is_backward, rows_max: 2, rows_per_range_max: 9, ..Seek::default() };
        world.check(seek, |world| world.target().table.clear());
    }
}

#[test]
fn a_state_that_is_loaded_again_gets_its_own_view() {
    let mut world = World::new();
    (0..8).for_each(|key| world.add([key]));
    let target = world.target();
    let uncovered = |world: &World| {
        let state = target.table.state(&world.version, &|| false).unwrap();
        let view = target.view(&state, &|| false).unwrap();
        view.uncovered.iter().map(|(number, _)| state.files[*number].id).collect::<Vec<_>>()
    };
    assert_eq!(uncovered(&world).len(), 8);
    // The next state is derived from that one, so its numbers have gaps.
    world.version.staged.truncate(4);
    let derived = uncovered(&world);
    assert_eq!(derived.len(), 4);
    target.table.history.lock().unwrap().states.clear();
    assert_eq!(uncovered(&world), derived);
}

#[test]
fn damage_changes_no_answer() {
    let (mut world, mut random) = (World::new(), fastrand::Rng::with_seed(2));
    world.add((0..3100).map(|_| random.i64(..)));
    for round in 0..20 {
        world.cover(Build::Prewarm);
        // Half of the damage is there at the start, and half comes later.
        world.restart();
        if round % 2 == 0 {
            world.target();
        }
        let mut files = world.local_files();
        assert_eq!(files.len(), 2);
        random.shuffle(&mut files);
        let mut bytes = fs::read(&files[0]).unwrap();
        let at = random.usize(..bytes.len());
        match round % 5 {
            0 => bytes.truncate(at),
            1 => bytes = fs::read(&files[1]).unwrap(),
            _ => bytes[at] ^= 1 << random.u8(..8),
        }
        fs::write(&files[0], bytes).unwrap();
        if round % 5 == 2 {
            fs::remove_file(&files[0]).unwrap();
        }
        world.check_all();
        world.owner().verify(&world.version, &world.index, &|| false).unwrap();
        assert!(!files[0].exists(), "round {round}");
        world.settle();
    }
}

#[test]
fn filters_pass_all_keys_and_few_others() {
    let mut world = World::new();
    world.add((0..5000).map(|n| 2 * n));
    assert_eq!(world.cover(Build::No).filters, None);
    let filters = world.cover(Build::Wait).filters.unwrap();
    let passes = |n: &i64| {
        let key = key_of(*n);
        let mut spanning = filters.iter().filter(|filter| filter.spans(&key));
        spanning.any(|filter| filter.may_contain(&File::open(&filter.path).unwrap(), filter::hash(&key)).unwrap())
    };
    assert_eq!((0..10_000).step_by(2).filter(passes).count(), 5000);
    assert!((1..10_000).step_by(2).filter(passes).count() < 100);
    // The files have no statistics.
    assert_eq!(world.cover(Build::No).bounds, Some((vec![key::NOT_NULL], vec![key::NOT_NULL + 1])));
}

#[test]
fn consecutive_keys_take_almost_no_space() {
    let mut world = World::new();
    world.index.is_unique = false;
    world.add(-1400..1400);
    assert!(world.cover(Build::Wait).bytes < 200);
    world.check_all();
}

#[test]
fn pages_of_other_writers_are_found_before_and_after_compaction() {
    let mut world = World::new();
    for version in [WriterVersion::PARQUET_1_0, WriterVersion::PARQUET_2_0] {
        for codec in [Compression::UNCOMPRESSED, Compression::LZ4, Compression::BROTLI(Default::default())] {
            let pages = WriterProperties::builder().set_write_batch_size(7).set_data_page_row_count_limit(20);
            let groups = pages.set_dictionary_page_size_limit(500).set_max_row_group_row_count(Some(300));
            let groups = groups.set_dictionary_enabled(codec != Compression::LZ4);
            world.properties = groups.set_writer_version(version).set_compression(codec).build();
            for is_compacted in [false, true] {
                world.is_compacted = is_compacted;
                world.add((0..700).map(|n| n * 37 % 101));
            }
        }
    }
    for n in 0..5 {
        let seek = Seek { ranges: vec![range(n, n + 2)], rows_max: 999, rows_per_range_max: 999, ..Seek::default() };
        world.target().table.clear();
        assert!(world.check(seek, |_| {}) > 0);
    }
}

#[test]
fn a_missing_column_has_its_partition_value() {
    let mut world = World::new();
    (1..4).for_each(|rows| world.add(0..rows));
    world.index.keys = Keys::Stored(vec![(Column { name: "p".into(), ty: ColumnType::Int8 }, key::Order::default())]);
    let seek = Seek { ranges: vec![range(1, 2)], rows_max: 9, rows_per_range_max: 9, ..Seek::default() };
    assert_eq!(world.seek(&seek).1, b"\x041 0\x041 1");
}

#[test]
fn only_a_short_lookup_in_local_files_is_answered_at_once() {
    let mut world = World::new();
    world.add(0..9000);
    let columns = [Column { name: "v".into(), ty: ColumnType::Text }];
    let lookup = Lookup::new(world.owner(), &world.version, 0, &world.index, &columns);
    let state = lookup.state(&world.version, &|| false).unwrap().unwrap();
    let seek =
        |rows| Seek { ranges: vec![range(-1, rows)], rows_max: 9000, rows_per_range_max: 9000, ..Seek::default() };
    for (build, expected) in [(Build::No, [false; 4]), (Build::Wait, [true, true, false, false])] {
        world.cover(build);
        assert_eq!([0, 1, 100, 9000].map(|rows| lookup.seek_now(&state, &seek(rows)).is_some()), expected);
    }
}

#[test]
fn a_file_without_field_ids_is_left_to_scans() {
    let mut world = World::new();
    world.add(0..10);
    world.has_field_ids = false;
    world.add(0..10);
    let coverage = world.cover(Build::Wait);
    assert!(coverage.obstacle.unwrap().contains("field IDs") && coverage.filters.is_none());
    assert_eq!(world.seek(&Seek { ranges: vec![range(0, 1)], ..Seek::default() }).0.uncovered_files, 1);
    world.version.staged.pop();
    world.check_all();
}

#[test]
fn an_unwritable_directory_is_an_obstacle() {
    let mut world = World::new();
    world.add(0..10);
    fs::write(&world.store.disk.directory, "").unwrap();
    assert_eq!(world.seek(&Seek { ranges: vec![range(0, 1)], ..Seek::default() }).0.uncovered_files, 1);
    assert!(world.cover(Build::Start).obstacle.unwrap().contains("could not write"));
}

#[test]
fn a_canceled_build_leaves_no_files() {
    let mut world = World::new();
    world.add((0..20_000).rev());
    let failure = world.owner().cover(&world.version, &world.index, Build::Wait, &|| world.store.disk.used() > 0);
    assert_eq!(failure.unwrap_err().sqlstate, "57014");
    assert_eq!((world.store.disk.used(), world.local_files().len()), (0, 0));
}

#[test]
fn files_that_left_the_table_are_dropped_after_a_while() {
    let mut world = World::new();
    world.add(0..100);
    world.add(0..200);
    world.cover(Build::Prewarm);
    world.version.staged.pop();
    world.cover(Build::No);
    let later_ms = now_ms() + 2 * MINUTE_MS;
    for (now_ms, rows, files) in [(later_ms, 300, 1), (later_ms + merge::GRACE_MS, 100, 1)] {
        world.store.sweep(now_ms);
        world.settle();
        assert_eq!((world.target().index.runs()[0].rows(), world.local_files().len()), (rows, files));
    }
    world.check_all();
    let table = Arc::downgrade(&world.target().table);
    let open = File::open(&world.local_files()[0]).unwrap();
    world.owner().retain(&world.version.metadata, &[]);
    assert_eq!(open.metadata().unwrap().len(), 0, "a descriptor keeps no space");
    world.store.sweep(later_ms);
    assert_eq!((world.local_files().len(), world.store.disk.used(), table.strong_count()), (0, 0, 0));
}

#[test]
fn files_of_another_format_are_removed() {
    let mut world = World::new();
    world.add(0..100);
    world.cover(Build::Wait);
    let runs = world.local_files();
    for ending in [".run", ".keys", ".rows", "-v3.run"] {
        fs::copy(&runs[0], runs[0].to_str().unwrap().replace("-v2.run", ending)).unwrap();
    }
    assert_eq!(world.local_files().len(), runs.len() + 4);
    world.restart();
    world.check_all();
    assert_eq!(world.local_files(), runs);
}

#[test]
fn the_limit_falls_with_the_free_space() {
    let gib = |size_mb, available: u64| store::limit(size_mb, 100 << 30, available << 30) >> 30;
    assert_eq!([90, 8, 0].map(|available| gib(store::DEFAULT, available)), [10, 4, 0]);
    assert_eq!([90, 8, 2].map(|available| gib(50 << 10, available)), [50, 6, 1]);
}
