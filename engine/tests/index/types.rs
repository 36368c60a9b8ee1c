//! Pages, cached pages and entries have the values that a scan returns.

use coldfront_core::index::key::{Order, Value};
use coldfront_core::index::requests::Build;
use coldfront_core::index::seek::Range;
use coldfront_core::types::ColumnType::{self, *};
use coldfront_core::write::{self, Action, ColumnChange};
use serde_json::json;

use super::table::{Table, column, equal, index_on, points, request};

/// Each type with some values, of which a row takes one or NULL.
const SCALARS: [(ColumnType, &str); 16] = [
    (Bool, "true, false"),
    (Int4, "-2147483648, 2147483647, n"),
    (Int8, "-9223372036854775808, 9223372036854775807, n"),
    (Float4, "'nan', '-0.0', '-inf', (n / 7)::text"),
    (Float8, "'inf', '-1e-300', (n / 7)::text"),
    (Numeric { precision: 9, scale: 2 }, "-9999999.99, n"),
    (Numeric { precision: 18, scale: 0 }, "-n, n"),
    (Numeric { precision: 38, scale: 9 }, "'-99999999999999999999999999999.5', n::text"),
    (Text, "'', 'a', 'é' || n, repeat('ü', 200) || n % 5"),
    (Bpchar, "'a  ', 'b', 'a!'"),
    (Uuid, "md5(n::text)"),
    (Bytea, r"'', '\x00', '\x00\xff', '\xff\xff'"),
    (Date, "'infinity', '-infinity', '1969-12-31', '2024-02-29'"),
    (Time, "'00:00:00', '23:59:59.999999'"),
    (Timestamp, "'infinity', '-infinity', '1969-12-31 23:59:59.5'"),
    (Timestamptz, "'-infinity', '2024-02-29 01:02:03.000004+00'"),
];

/// Returns a table with all types, and a select list for it.
fn all_types() -> (Table, String) {
    let list = |element| json!({"type": "list", "element-id": 0, "element": element, "element-required": false});
    let members = ["boolean", "int", "long", "double", "decimal(5,2)", "uuid", "binary", "date", "time", "timestamptz"];
    let member = |(at, kind)| json!({"id": 0, "name": format!("m{at}"), "type": kind, "required": false});
    let record = json!({"type": "struct", "fields": Vec::from_iter(members.iter().enumerate().map(member))});
    let records = r#"'(t,1,' || n || ',1e300,-0.50,' || md5('')::uuid ||
        ',"\\x00ff",2024-02-29,01:02:03,"2024-02-29 01:02:03+00")', '(,,,,,,,,,)'"#;
    let nested = [
        (Float4Array, list("float"), "[n, NULL, 0.5], []"),
        (AsText { type_oid: 0 }, list("float"), "'{1.5,NULL}', '{{1},{2}}'"),
        (AsText { type_oid: 0 }, list("string"), r#"'{}', '{"a b",NULL,' || n || '}'"#),
        (AsText { type_oid: 0 }, record, records),
    ];
    let (mut columns, mut select) = (vec![(column("k", Int8), json!("long"))], "n AS k".to_owned());
    let scalars = SCALARS.map(|(ty, values)| (ty, json!(ty.iceberg_type()), values));
    for (at, (ty, stored, values)) in scalars.into_iter().chain(nested).enumerate() {
        columns.push((column(&format!("c{at}"), ty), stored));
        select += &format!(", {} AS c{at}", ty.to_wire(&format!("([{values}][1 + n % 5])::{}", ty.storage_type())));
    }
    (Table::create(columns), select)
}

fn set(table: &mut Table, property: &str, value: &str) {
    table.write(Action::SetProperties([(property.into(), value.into())].into()));
}

#[test]
fn pages_and_cached_pages_agree_with_the_scan() {
    let (mut table, select) = all_types();
    // A page has at most about 20,000 rows.
    for (codec, rows) in [("snappy", 42_000), ("zstd", 2000), ("gzip", 300), ("lz4", 300), ("none", 300)] {
        set(&mut table, "write.parquet.compression-codec", codec);
        set(&mut table, "coldfront.parquet.delta-encoding", &(codec == "zstd").to_string());
        table.insert(&format!("SELECT {select} FROM range({rows}) AS r (n)"));
    }
    let (keys, list) = ([41_999, 0, 1, 2, 3, 4, 299], |keys: &[i64]| format!("WHERE k IN {keys:?}"));
    assert_eq!(table.check(&points(keys), &list(&keys)).rows_from_pages, 31);
    let keys = Vec::from_iter((19_990..20_500).chain(7..12));
    table.restart();
    assert_eq!(table.check(&points(keys.clone()), &list(&keys)).rows_from_pages, 535);
    assert_eq!(table.cover(Build::Prewarm).cached_rows, 44_900);
    assert_eq!(table.check(&points(keys.clone()), &list(&keys)).rows_from_pages, 0);
}

#[test]
fn small_pages_agree_with_the_scan() {
    let (mut table, select) = all_types();
    set(&mut table, "coldfront.parquet.small-pages", "true");
    for (delta_encoding, rows) in [("true", 12_000), ("false", 5000)] {
        set(&mut table, "coldfront.parquet.delta-encoding", delta_encoding);
        table.insert(&format!("SELECT {select} FROM range({rows}) AS r (n)"));
    }
    let keys = Vec::from_iter((0..8190).step_by(97).chain(8190..8195).chain([11_999]));
    let reply = table.check(&points(keys.clone()), &format!("WHERE k IN {keys:?}"));
    assert_eq!(reply.rows_from_pages as usize, keys.len() + keys.iter().filter(|key| **key < 5000).count());
}

#[test]
fn entries_have_the_order_and_the_values_of_the_scan() {
    let (mut table, select) = all_types();
    table.insert(&format!("SELECT {select} FROM range(60) AS r (n)"));
    let columns = table.columns.clone();
    for (key, is_descending) in columns[..=SCALARS.len()].iter().flat_map(|key| [(key, false), (key, true)]) {
        let order = Order { is_descending, nulls_first: is_descending };
        table.target.index = index_on(key, order);
        table.target.index.included = columns[columns.len() - 3..].to_vec();
        table.columns = [std::slice::from_ref(key), &table.target.index.included].concat();
        let (low, high) = table.cover(Build::No).bounds.unwrap();
        let reply = table.check(&request(vec![Range { low, high, ..Range::default() }, equal(Value::Null, order)]), "");
        // Only the positions are compared here, because DuckDB's sort turns a negative zero into zero.
        let sorted =
            table.scan(&format!("ORDER BY {} {} NULLS LAST, k", key.name, if is_descending { "DESC" } else { "" }));
        assert!(reply.rows.iter().map(|row| row.1).eq(sorted.iter().map(|(id, _)| id.1)), "{key:?}");
        assert_eq!(reply.rows_from_pages, 0);
    }
}

#[test]
fn runs_and_values_follow_changes_of_the_schema() {
    let columns = [("k", Int4), ("f", Float4), ("v", Text)];
    let mut table = Table::create(columns.map(|(name, ty)| (column(name, ty), json!(ty.iceberg_type()))).into());
    table.insert("SELECT n::int AS k, (n / 3)::float AS f, 'old' AS v FROM range(9) AS r (n)");
    table.cover(Build::Prewarm);
    let new = |name: &str, kind| write::Column { name: name.into(), r#type: json!(kind) };
    table.write(Action::AlterSchema(vec![
        ColumnChange::Rename { from: "k".into(), to: "id".into() },
        ColumnChange::Promote(new("id", "long")),
        ColumnChange::Promote(new("f", "double")),
        ColumnChange::Drop("v".into()),
        ColumnChange::Add(new("v", "string")),
        ColumnChange::Add(new("d", "int")),
    ]));
    set(&mut table, "coldfront.initial-default.5", "07000000");
    table.commit();
    assert_eq!(table.seek(&points([1])).unwrap().0.uncovered_files, 1, "the old columns are gone");
    table.columns = vec![column("id", Int8), column("f", Float8), column("v", Text), column("d", Int4)];
    table.target.index = index_on(&table.columns[0], Order::default());
    assert_eq!(table.cover(Build::No).uncovered, []);
    table.insert("SELECT 1::bigint AS id, 0.1::double AS f, 'new' AS v, NULL::int AS d");
    table.check(&points([1]), "WHERE id = 1");
    table.target.index = index_on(&table.columns[3], Order::default());
    assert_eq!(table.check(&points([7]), "WHERE d = 7").rows.len(), 9);
}

#[test]
fn long_keys_are_indexed_or_declined() {
    let mut table = Table::simple();
    table.target.index = index_on(&table.columns[1], Order::default());
    let find = |text: String| request(vec![equal(Value::Bytes(text.as_bytes()), Order::default())]);
    table.insert("SELECT n AS k, (n // 2) || repeat('x', 59990) AS v FROM range(40) AS r (n)");
    table.check(&find(format!("7{}", "x".repeat(59_990))), "WHERE k IN (14, 15)");
    let (reply, _) = table.seek(&request(vec![Range { high: vec![9], ..Range::default() }])).unwrap();
    assert!(reply.rows.len() < 20 && reply.ranges[0].resume.is_some(), "a reply has about a megabyte");
    table.insert("SELECT 0::bigint AS k, repeat('y', 70000) AS v");
    assert_eq!(table.seek(&find("y".repeat(70_000))).unwrap().0.uncovered_files, 1);
}
