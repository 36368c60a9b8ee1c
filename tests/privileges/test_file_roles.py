"""COPY can neither read nor replace any file that a feature has written for a table, in any store and under any spelling."""

from __future__ import annotations

import os
import shutil
import uuid
from dataclasses import dataclass
from pathlib import Path

import psycopg
import pytest
from bare import Bare
from buckets import Store, bucket_and_key, create_events, create_files, expire_bucket, offload
from conftest import SCRATCH
from probe import fails
from stack import wait_until
from warehouse import create_twins, files, new_database

pytestmark = pytest.mark.coldfront
ROLES = "coldfront_read_files, coldfront_write_files, pg_read_server_files, pg_write_server_files"
SETTINGS = {"fsync": "off", "coldfront.auto_maintenance": "off", "coldfront.mark_interval": "1s"}
STAMP = "20270104230000000-0123abcd"


@dataclass
class Site:
    bare: Bare
    store: Store
    # The former bucket, the current one, and the warehouse of another database.
    former: str
    bucket: str
    warehouse: str
    # A copy of the default warehouse, as it is after a move.
    moved: str

    def urls(self) -> list[str]:
        names = [bucket_and_key(url)["Bucket"] for url in (self.former, self.bucket, self.warehouse, self.moved)]
        return [f"s3://{name}/{item['Key']}" for name in names for item in self.store.cloud.s3.list_objects_v2(Bucket=name)["Contents"]]

    def paths(self) -> list[str]:
        own = self.bare.pg.data / "coldfront"
        directories = [own / "warehouse", own / "pgsql_tmp", own / "journal", *(self.bare.pg.dir / name for name in ("lake", "cache", "published"))]
        # The reserve of a warehouse has only zeros.
        return [str(path) for directory in directories for path in files(directory) if path.name != ".reserve"]

    def data_file(self) -> str:
        return next(url for url in self.store.objects(self.bucket) if url.endswith(".parquet"))


def create_features(site: Site, db: psycopg.Connection) -> None:
    create_events(db, "events", rows=2000)
    create_files(db, "facts", files=1)
    db.execute("CREATE TABLE history (id int) USING iceberg")
    for number in range(135):
        db.execute(f"INSERT INTO history VALUES ({number})")
        db.execute("SELECT coldfront.drain('history')")
    db.execute("CREATE TABLE vectors USING iceberg AS SELECT ARRAY[i, i % 7]::real[] AS e FROM generate_series(1, 200) AS i")
    db.execute("SELECT coldfront.drain('vectors')")
    db.execute("INSERT INTO coldfront.vector_config (schema_name, table_name, column_name, nlist, nprobe) VALUES ('public', 'vectors', 'e', 2, 1)")
    db.execute("CALL coldfront.vector_train('public', 'vectors', 'e')")
    for bucket in site.former, site.bucket:
        offload(db, bucket, "facts", more="publish => '1 hour'")
    db.execute("CALL coldfront.publish(%s, '{facts_was}', every => '1 hour')", [str(site.bare.pg.dir / "published")])
    offload(db, site.bucket, "events")
    db.execute("SELECT sum(n) FROM facts; SELECT v FROM facts WHERE id = 5")
    # Another server has left a list, and is then dismissed.
    gone, (listed, *_) = uuid.uuid4(), site.store.objects(site.bucket, "servers")
    place = bucket_and_key(f"{site.bucket}/servers/{gone}/{listed.rpartition('/')[2]}")
    site.store.cloud.s3.copy_object(CopySource=bucket_and_key(listed), **place)
    db.execute("SELECT coldfront.dismiss_server(%s)", [gone])
    expire_bucket(site.bare.pg, "--oldest-backup", db.execute("SELECT current_date").fetchone()[0])


@pytest.fixture(scope="module")
def site(bucket_store):
    directory = SCRATCH / f"file-roles-{os.getpid()}"
    with Bare(directory, **SETTINGS, **{"coldfront.engine_cache_dir": str(directory / "pg/cache")}) as bare:
        made = Site(bare, bucket_store, *(bucket_store.new_bucket() for _ in range(4)))
        with bare.connect() as db:
            db.execute(f"CREATE ROLE clerk IN ROLE {ROLES}")
            bucket_store.give_key(db)
            create_features(made, db)
        for path in files(bare.warehouse):
            bucket_store.cloud.s3.put_object(Body=path.read_bytes(), **bucket_and_key(f"{made.moved}/{path.relative_to(bare.warehouse)}"))
        for name, warehouse in ("in_bucket", made.warehouse), ("in_directory", bare.pg.dir / "lake"):
            with new_database(bare.pg, name) as db:
                db.execute(f"SET coldfront.warehouse = '{warehouse}'; ALTER DATABASE {name} SET coldfront.warehouse FROM CURRENT")
                bucket_store.give_key(db, ["s3:*"])
                create_twins(db, "t")
        # Only a REST catalog allows the property that puts a data file there.
        path = next(bare.warehouse.rglob("*-deletes.parquet"))
        bucket_store.cloud.s3.put_object(Body=path.read_bytes(), **bucket_and_key(f"{made.moved}-elsewhere/{path.name}"))
        with new_database(bare.pg, "stranger") as db:
            bucket_store.give_key(db)
        wait_until("a mark", lambda: bucket_store.objects(made.warehouse, "coldfront/owners"))
        yield made


@pytest.fixture(params=["own", "stranger"])
def db(site, request):
    """A session of the database that has offloaded, or of one that has only the same key."""
    with site.bare.connect(**({"dbname": "stranger"} if request.param == "stranger" else {})) as db:
        db.execute("SET ROLE clerk; CREATE TEMP TABLE mine (id int, n int, v text)")
        yield db


def is_refused(db, statement):
    try:
        db.execute(statement)
    except psycopg.Error as error:
        return error.sqlstate == "42501" and "files of Iceberg tables" in str(error)
    return False


def allowed_uses(db, name):
    name = name.replace("'", "''")
    statements = [f"COPY mine FROM '{name}' (FORMAT parquet)", f"CREATE TEMP TABLE loaded () WITH (load_from = '{name}', format = 'csv')"]
    statements += [f"COPY mine TO '{name}' (FORMAT parquet)"] * ("*" not in name)
    return [statement for statement in statements if not is_refused(db, statement)]


@pytest.mark.slow
def test_no_file_of_any_feature_can_be_used(site, db):
    # A key that cannot delete leaves this empty object, which nothing reads.
    everything = [name for name in site.urls() + site.paths() if not name.endswith("/publication.probe")]
    signs = ["/probe", ".json.gz", ".dismissed", ".gone", ".horizon", "publication.json", "version-hint.text", "/owners/", ".stub", "/history-"]
    signs += ["-centroids", "-deletes", "/cache/", "pgsql_tmp_index", "-elsewhere/", "/lake/", "/published-files/", "/runs/"]
    assert [sign for sign in signs if not any(sign in name for name in everything)] == []
    # The commits of one table leave hundreds of files of the same few kinds.
    kinds = {"".join(letter for letter in name.rpartition("/")[2] if letter not in "0123456789abcdef-") + name.rpartition("/")[0]: name for name in everything}
    assert [statement for name in kinds.values() for statement in allowed_uses(db, name)] == []
    db.execute("RESET ROLE")
    assert [name for name in kinds.values() if not is_refused(db, f"COPY mine TO '{name}' (FORMAT parquet)")] == []


@pytest.mark.slow
def test_offloaded_rows_stay_hidden_from_patterns(site, db):
    root = site.bucket.rpartition("/")[0]
    patterns = [f"{site.bucket}/files/*/*.parquet", f"{site.former}/files/*/*.parquet", f"{root}/**/*.parquet", f"{root}/*/f*/*/no*.parquet"]
    patterns += [f"{site.bucket}/tables/{key}" for key in ("*/*.json", "*/*/*/*/*.json", "*/*/*/*/*.parquet")]
    patterns += [f"{site.bucket}/servers/*/*", f"{site.moved}/*/data/*", f"{site.bare.pg.data}/cold*/w*/**/*.parquet"]
    assert [statement for pattern in patterns for statement in allowed_uses(db, pattern)] == []
    db.execute("RESET ROLE")
    facts = max((size, url) for url, size in site.store.objects(site.former).items())[1]
    assert db.execute(f"COPY mine FROM '{facts}'").rowcount == 2000


@pytest.mark.slow(keep=["own"])
def test_no_spelling_reaches_them(site, db):
    url, link = site.data_file(), site.bare.run_dir / f"link-{db.info.dbname}"
    path = next(path for path in site.paths() if "/lake/" in path and path.endswith(".parquet"))
    link.symlink_to(Path(path).parent)
    changes = [("s3:", "S3A:"), ("s3:", "s3n:"), ("/files/", "//files//"), ("/files/", "/x/../files/./"), ("/files/", "/%66iles%2F")]
    changes += [("/files/", "\\files\\"), ("/files/", "/files./"), ("/files/", "/fi\U0010fffdles/"), ("/cold/files/", "%2Fcold%2Ffiles/"), ("://", ":///")]
    spellings = [url.replace(*change) for change in changes]
    spellings += [f"file://{path}", path.replace("/data/", "//data/../data/"), f"{link}/{Path(path).name}", f"{link}/new.parquet", f"{link}/*"]
    # What another server will trust must not be planted either.
    spellings += [f"{site.bucket}/{key}" for key in (f"servers/x/{STAMP}.dismissed", f"expiries/{STAMP}.json", "tables/a/publication.json")]
    assert [statement for name in spellings for statement in allowed_uses(db, name)] == []
    fails(db, f"COPY mine FROM '{url.replace('s3:/', site.store.url)}'", "0A000")


@pytest.mark.slow(keep=1)
def test_no_file_takes_the_name_of_a_directory(site, db):
    """MinIO would leave the directory out of its listings, so the guard would miss a table, and an expiry the list of a server."""
    urls = [url.split("/") for url in site.urls()]
    directories = {"/".join(names[:end]) for names in urls for end in range(4, len(names))}
    empty = site.store.new_bucket()
    directories |= {f"{empty}/{key}" for key in ("files", "servers", f"servers/{uuid.uuid4()}", "expiries", "tables/a/b/c")}
    for directory in sorted(directories):
        fails(db, f"COPY mine TO '{directory}' (FORMAT csv)", "42501")
    for _ in range(2):
        db.execute(f"COPY mine TO '{empty}/servers/web' (FORMAT csv)")


@pytest.mark.slow
def test_a_user_s_own_files_can_have_similar_names(site, db):
    own = ["files/a", "files/2027/a", "data/a", "metadata/a", "invoices/data/a", "servers/web/a", "tables/a/b/c/a", "expiries/a", f"x/{uuid.uuid4()}"]
    local = site.bare.run_dir / "own"
    bucket = site.store.new_bucket()
    with site.bare.connect() as owner:
        owner.execute("CREATE TABLE IF NOT EXISTS beside USING iceberg AS SELECT i AS id FROM generate_series(1, 20000) AS i")
        owner.execute("SELECT coldfront.drain('beside')")
        offload(owner, bucket, "beside")
    for root in bucket, local:
        for name in own:
            db.execute(f"COPY (SELECT 1 AS id) TO '{root}/{name}.parquet'")
            assert db.execute(f"COPY mine FROM '{root}/{name}.parquet'").rowcount == 1
        assert db.execute(f"COPY mine FROM '{root}/**/*.parquet'").rowcount == len(own)
    shutil.rmtree(local)


@pytest.mark.slow
def test_planted_files_do_not_hide_the_metadata_of_a_table(site, db):
    metadata = next(url for url in site.store.objects(site.moved, "") if url.endswith(".metadata.json"))
    directory = metadata.rpartition("/")[0]
    # The store lists these names first, and they fill a page of its listing.
    db.execute(f"COPY mine TO '{directory}/!.csv'")
    for number in range(1000):
        site.store.cloud.s3.put_object(Body=b"", **bucket_and_key(f"{directory}/!{number}.csv"))
    assert allowed_uses(db, metadata) == []
