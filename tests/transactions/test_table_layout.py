"""The options partition_by and sort_by on both kinds of catalog. PyIceberg reads the result."""

import uuid

import pytest
import test_lake_writes
from probe import fails
from pyiceberg.expressions import EqualTo
from pyiceberg.transforms import BucketTransform
from pyiceberg.types import UUIDType

pytestmark = pytest.mark.coldfront
server, t = test_lake_writes.server, test_lake_writes.t


def layout(t) -> tuple[list, list]:
    table = t.iceberg()
    return [(field.source_id, str(field.transform)) for field in table.spec().fields], [str(field) for field in table.sort_order().fields]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("path", ["lake", "wal"])
def test_the_owner_changes_the_layout(t, path):
    t.create(partition="bucket(2, id)", path=path)
    role, alter = t.schema, "ALTER TABLE t SET (partition_by = 'v', sort_by = 'ID desc')"
    t.db.execute(f"INSERT INTO t VALUES (1, 'a'), (2, 'b'); CREATE ROLE {role}; GRANT ALL ON SCHEMA {role} TO {role}; SET ROLE {role}")
    fails(t.db, alter, "42501")
    t.db.execute(f"RESET ROLE; ALTER TABLE t OWNER TO {role}")
    t.db.execute(f"BEGIN; SAVEPOINT s; {alter}; ROLLBACK TO s; COMMIT")
    assert layout(t) == ([(1, "bucket[2]")], [])
    t.db.execute(f"SET ROLE {role}; {alter}; INSERT INTO t VALUES (4, 'c'), (3, 'c'), (5, 'c'); DELETE FROM t WHERE id = 1; RESET ROLE")
    t.db.execute(f"SELECT coldfront.set_write_path('{t.schema}', 't', 'lake')")
    assert layout(t) == ([(2, "identity")], ["1 DESC NULLS FIRST"])
    assert t.iceberg().scan("v = 'c'").to_arrow()["id"].to_pylist() == [5, 4, 3]
    for _ in range(2):
        t.db.execute("ALTER TABLE t RESET (partition_by, sort_by)")
        assert layout(t) == ([], [])
    t.db.execute("ALTER TABLE t SET (partition_by = 'bucket(2, id)')")
    assert t.iceberg().spec().spec_id == 0
    t.check([(2, "b"), (3, "c"), (4, "c"), (5, "c")])


def test_create_table_as_sorts_its_rows(t):
    t.db.execute("CREATE TABLE t USING iceberg WITH (sort_by = 'id NULLS FIRST') AS SELECT unnest('{2,NULL,1}'::int[]) AS id")
    t.db.execute(f"SELECT coldfront.set_write_path('{t.schema}', 't', 'lake')")
    assert t.iceberg().scan().to_arrow()["id"].to_pylist() == [None, 1, 2]


def test_invalid_options_change_nothing(t):
    t.create("id int, u uuid, f real[]")
    for state, options in {
        "42703": ["sort_by = 'x'", "partition_by = 'x'", "partition_by = 'id', sort_by = 'x'"],
        "22023": ["sort_by = 'id first'", "sort_by = 'f'", "partition_by = 'month(id)'", "partition_by = 'id, id'", "uuid_buckets"],
        "0A000": ["partition_by = 'bucket(2, u)'", "partition_by = 'truncate(9, id)'"],
    }.items():
        for option in options:
            fails(t.db, f"ALTER TABLE t SET ({option})", state)
    assert "sort_by" in fails(t.db, "ALTER TABLE t SET (partition_by = 'u')", "22023").diag.message_hint
    assert layout(t) == ([], [])


def test_other_engines_read_a_layout_whose_column_has_changed_its_type(t):
    t.create(partition="id")
    t.db.execute("ALTER TABLE t SET (sort_by = 'id'); INSERT INTO t VALUES (1, 'a'), (2, 'b')")
    t.db.execute("ALTER TABLE t ALTER id TYPE text")
    assert layout(t) == ([(3, "identity")], ["3 ASC NULLS LAST"])
    assert t.iceberg().scan("id = '2'").to_arrow()["v"].to_pylist() == ["b"]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("is_one_transaction", [False, True])
def test_a_column_takes_the_former_name_of_a_partition_column(t, is_one_transaction):
    t.create()
    steps = ["ALTER TABLE t SET (partition_by = 'v')", "INSERT INTO t VALUES (1, 'a')", "ALTER TABLE t RENAME v TO w", "ALTER TABLE t ADD v int",
             "INSERT INTO t VALUES (2, 'b', 7)", "ALTER TABLE t SET (partition_by = 'v')", "INSERT INTO t VALUES (3, 'b', 7)",
             "ALTER TABLE t SET (partition_by = 'w')", "DELETE FROM t WHERE id = 3"]  # fmt: skip
    for statement in ["; ".join(steps)] if is_one_transaction else steps:
        t.db.execute(statement)
    assert layout(t) == ([(2, "identity")], [])
    t.check([(1, "a", None), (2, "b", 7)])
    assert t.iceberg().scan("w = 'b' and v = 7").to_arrow()["id"].to_pylist() == [2]
    assert t.rows(f"SELECT r['id']::int FROM iceberg_scan('{t.ref}') r WHERE r['w'] = 'a'") == [(1,)]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("option", ["partition_by", "sort_by"])
def test_dropping_a_column_of_the_layout(t, option):
    t.create("id int, v text, k int")
    t.db.execute(f"ALTER TABLE t SET ({option} = 'k'); INSERT INTO t VALUES (1, 'a', 1)")
    fails(t.db, "ALTER TABLE t DROP k", "0A000", "22023")
    t.db.execute(f"ALTER TABLE t RESET ({option})")
    t.db.execute("ALTER TABLE t DROP k")
    t.db.execute("INSERT INTO t VALUES (2, 'b'); UPDATE t SET v = 'c'")
    t.check([(1, "c"), (2, "c")])


@pytest.mark.slow
@pytest.mark.parametrize("columns", ["u uuid, id bigint", "u uuid, id text"])
def test_buckets_of_a_uuid_are_those_of_the_specification(t, columns):
    keys = [uuid.uuid5(uuid.NAMESPACE_OID, str(n)) for n in range(8)]
    t.db.execute(f"CREATE TABLE t ({columns}) USING iceberg WITH (uuid_buckets, partition_by = 'bucket(4, u)')")
    t.db.execute("INSERT INTO t SELECT unnest(%s)", [keys[:4]])
    t.db.execute(f"SELECT coldfront.set_write_path('{t.schema}', 't', 'lake')")
    assert layout(t) == ([(1, "bucket[4]")], [])
    t.db.execute("ALTER TABLE t SET (partition_by = 'bucket(64, u)', uuid_buckets = true)")
    t.db.execute("INSERT INTO t SELECT unnest(%s)", [keys[4:]])
    table = t.iceberg()
    for key, count in zip(keys, [4] * 4 + [64] * 4, strict=True):
        assert BucketTransform(count).transform(UUIDType())(key) in [task.file.partition[0] for task in table.scan(EqualTo("u", key)).plan_files()]
        assert t.rows(f"SELECT u FROM t WHERE u = '{key}'") == [(key,)]
        assert t.rows(f"SELECT u FROM coldfront.typed_scan('{t.ref}') AS r({columns}) WHERE id IS NULL AND u = '{key}'") == [(key,)]
    t.db.execute(f"UPDATE t SET id = '900' WHERE u = '{keys[1]}'")
    assert t.rows(f"SELECT r['u']::uuid FROM iceberg_scan('{t.ref}') r WHERE r['id'] = '900'") == [(keys[1],)]
    fails(t.db, f"SELECT coldfront.raw_query('INSERT INTO {t.ref} (u) VALUES (uuid())')", "0A000")
    fails(t.db, f"SELECT coldfront.raw_query($$DELETE FROM {t.ref} WHERE u = '{keys[0]}'$$)", "0A000")
    t.db.execute(f"SELECT coldfront.raw_query($$DELETE FROM {t.ref} WHERE id = '900'$$)")
    t.db.execute(f"DELETE FROM t WHERE u = '{keys[0]}'")
    assert t.rows("SELECT count(*) FROM t") == [(6,)] and len(t.iceberg().scan().to_arrow()) == 6
    # Like a restore, a rewrite of the column applies the terms that it has read from the lake.
    t.db.execute("ALTER TABLE t ALTER u TYPE uuid USING md5(u::text)::uuid")
    assert [transform for _, transform in layout(t)[0]] == ["bucket[64]"]
