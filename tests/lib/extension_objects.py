"""Lists the extension's objects in a database, and updates them to a different build of the same version."""

from __future__ import annotations

import shutil
from pathlib import Path

import psycopg

# Everything that belongs to the extension, one line each: what it is, and how it is defined. Columns may stand in another order.
_OBJECTS = r"""
WITH member AS (
    SELECT classid, objid FROM pg_depend
    WHERE refclassid = 'pg_extension'::regclass AND refobjid = (SELECT oid FROM pg_extension WHERE extname = 'coldfront') AND deptype = 'e'
), relation AS (SELECT c.* FROM member JOIN pg_class c ON classid = 'pg_class'::regclass AND objid = c.oid)
SELECT 'member ' || pg_describe_object(classid, objid, 0) || coalesce(' — ' || obj_description(objid, classid::regclass::text), '') FROM member
UNION ALL SELECT pg_get_functiondef(objid) FROM member JOIN pg_proc p ON p.oid = objid WHERE classid = 'pg_proc'::regclass AND prokind <> 'a'
UNION ALL SELECT a::text FROM member JOIN pg_aggregate a ON a.aggfnoid = objid WHERE classid = 'pg_proc'::regclass
UNION ALL SELECT format('rights: %s %s', objid::regprocedure, p.proacl) FROM member JOIN pg_proc p ON p.oid = objid WHERE classid = 'pg_proc'::regclass
UNION ALL SELECT format('relation %s %s %s', oid::regclass, relkind, relreplident) FROM relation
UNION ALL SELECT format('rights: %s %s', oid::regclass, relacl) FROM relation
UNION ALL SELECT format('rights: %s.%s %s', r.oid::regclass, attname, attacl) FROM relation r JOIN pg_attribute ON attrelid = r.oid WHERE attacl IS NOT NULL
UNION ALL SELECT format('column %s.%s %s %s %s %s', r.oid::regclass, attname, format_type(atttypid, atttypmod), attnotnull,
        pg_get_expr(adbin, adrelid), col_description(r.oid, attnum))
    FROM relation r JOIN pg_attribute a ON attrelid = r.oid AND attnum > 0 AND NOT attisdropped LEFT JOIN pg_attrdef ON adrelid = r.oid AND adnum = attnum
UNION ALL SELECT pg_get_indexdef(indexrelid) FROM relation JOIN pg_index ON indrelid = oid
UNION ALL SELECT format('constraint %s %s %s', conrelid::regclass, conname, pg_get_constraintdef(c.oid))
    FROM relation r JOIN pg_constraint c ON conrelid = r.oid
UNION ALL SELECT pg_get_triggerdef(t.oid) || tgenabled::text FROM relation r JOIN pg_trigger t ON tgrelid = r.oid WHERE NOT tgisinternal
UNION ALL SELECT format('view %s %s', oid::regclass, pg_get_viewdef(oid)) FROM relation WHERE relkind = 'v'
UNION ALL SELECT format('sequence %s %s', oid::regclass, seqincrement) FROM relation JOIN pg_sequence ON seqrelid = oid
UNION ALL SELECT format('rights: schema %s %s', nspname, nspacl) FROM member JOIN pg_namespace n ON n.oid = objid AND classid = 'pg_namespace'::regclass
UNION ALL SELECT format('dumped %s %s', c.id::regclass, c.filter)
    FROM pg_extension, unnest(extconfig, extcondition) AS c (id, filter) WHERE extname = 'coldfront'
"""


def objects(db: psycopg.Connection) -> list[str]:
    db.execute("SET search_path = pg_catalog")
    return sorted(row[0] for row in db.execute(_OBJECTS))


def renew(db: psycopg.Connection, fresh: psycopg.Connection, extensions: Path, scratch: Path) -> list[str]:
    """Runs an update script over objects of the same version; returns what then differs from a fresh database, and undoes it.

    PostgreSQL updates to another version only, so it goes by way of one that is none, in a directory of its own."""
    version = fresh.execute("SELECT extversion FROM pg_extension WHERE extname = 'coldfront'").fetchone()[0]
    wanted = objects(fresh)
    steps = scratch / "extension"
    steps.mkdir(parents=True, exist_ok=True)
    shutil.copy(extensions / "coldfront.control", steps)
    (steps / f"coldfront--{version}--renewed.sql").touch()
    # The first line of an update script names the release that it starts from.
    _, script = max(extensions.glob(f"coldfront--*--{version}.sql")).read_text().split("\n", 1)
    (steps / f"coldfront--renewed--{version}.sql").write_text(f"SET LOCAL coldfront_update.release = '{version}';\n{script}")
    try:
        with db.transaction():
            db.execute("SELECT set_config('extension_control_path', %s, true)", [f"{scratch}:$system"])
            for step in ("renewed", version):
                db.execute(f"ALTER EXTENSION coldfront UPDATE TO '{step}'")
            differing = sorted(line for line in set(objects(db)) ^ set(wanted) if not line.startswith("rights: "))  # users grant some
            if differing:
                raise psycopg.Rollback
        return differing
    finally:
        shutil.rmtree(scratch)
