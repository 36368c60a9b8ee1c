"""Describes the public SQL objects of the extension in a database, as a record of ops/dev/interface/records.py.

A name that begins with an underscore is internal. A routine has a subject for each number of arguments with which it
can be called, so a new optional argument at the end of its list changes none of the earlier subjects.
"""

from __future__ import annotations

from collections import Counter, defaultdict

import psycopg
from psycopg.rows import namedtuple_row

_MEMBERS = """
WITH member AS (
    SELECT classid, objid FROM pg_depend
     WHERE deptype = 'e' AND refclassid = 'pg_extension'::regclass AND refobjid = (SELECT oid FROM pg_extension WHERE extname = 'coldfront')
), role AS (
    SELECT 'public' AS name UNION ALL SELECT rolname FROM pg_roles WHERE starts_with(rolname, 'coldfront_')
)
"""
_ROUTINES = """
SELECT format('%s.%s', pronamespace::regnamespace, proname) AS name, prokind AS kind, pronargs - pronargdefaults AS required,
       CASE WHEN proretset THEN 'SETOF ' ELSE '' END || format_type(prorettype, NULL) AS result, a.inputs, a.defaults, a.columns,
       ARRAY(SELECT name FROM role WHERE has_function_privilege(name, p.oid, 'EXECUTE') AND has_schema_privilege(name, pronamespace, 'USAGE')) AS roles
  FROM member JOIN pg_proc AS p ON p.oid = objid AND classid = 'pg_proc'::regclass,
       LATERAL (SELECT coalesce(array_agg(shown ORDER BY n) FILTER (WHERE is_input), '{}') AS inputs,
                       array_agg(pg_get_function_arg_default(p.oid, n::int) ORDER BY n) FILTER (WHERE is_input) AS defaults,
                       coalesce(array_agg(shown ORDER BY n) FILTER (WHERE mode IN ('o', 'b', 't')), '{}') AS columns
                  FROM unnest(coalesce(proallargtypes, proargtypes::oid[]), proargnames, proargmodes) WITH ORDINALITY AS u (type, name, mode, n),
                       concat_ws(' ', CASE mode WHEN 'v' THEN 'VARIADIC' END, nullif(name, ''), format_type(type, NULL)) AS shown,
                       coalesce(mode IN ('i', 'b', 'v'), true) AS is_input) AS a
 WHERE proname !~ '^_'
"""
_RELATIONS = """
SELECT c.oid::regclass::text AS name, relkind AS kind,
       ARRAY(SELECT format('%s by %s', privilege, name) FROM role, unnest('{SELECT,INSERT,UPDATE,DELETE}'::text[]) AS privilege
              WHERE has_table_privilege(name, c.oid, privilege)) AS privileges,
       ARRAY(SELECT ARRAY[attname::text, format_type(atttypid, atttypmod), pg_get_expr(adbin, adrelid)]
               FROM pg_attribute LEFT JOIN pg_attrdef ON adrelid = attrelid AND adnum = attnum
              WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attname !~ '^_' ORDER BY attnum) AS columns
  FROM member JOIN pg_class AS c ON c.oid = objid AND classid = 'pg_class'::regclass
 WHERE relkind IN ('r', 'p', 'v', 'c') AND relname !~ '^_'
"""
_OTHERS = r"""
SELECT format('%s %s', type, identity) FROM member, pg_identify_object(classid, objid, 0)
 WHERE type IN ('access method', 'cast', 'foreign-data wrapper', 'operator', 'server') AND identity !~ '\m_'
"""


def _chosen_types(db: psycopg.Connection, name: str, is_procedure: bool, count: int) -> list[int] | None:
    """Returns the types that PostgreSQL chooses for arguments without one, such as string literals. The call is only parsed."""
    call = f"{'CALL' if is_procedure else 'SELECT'} {name}({', '.join(f'${n + 1}' for n in range(count))})"
    # An ambiguous call is an error, which must not abort the caller's transaction.
    with db.transaction(force_rollback=True):
        if db.pgconn.prepare(b"", call.encode()).status != psycopg.pq.ExecStatus.COMMAND_OK:
            return None
        described = db.pgconn.describe_prepared(b"")
    return [described.param_type(n) for n in range(count)]


def _routines(db: psycopg.Connection) -> dict[str, set[str]]:
    routines = db.cursor(row_factory=namedtuple_row).execute(_MEMBERS + _ROUTINES).fetchall()
    type_names = dict(db.execute("SELECT oid, format_type(oid, NULL) FROM pg_type"))
    forms, found = Counter(routine.name for routine in routines), defaultdict(set)
    for routine in routines:
        # GRANT and COMMENT accept a name without argument types only while it is unique.
        found[f"routine {routine.name}"] |= {"unique"} if forms[routine.name] == 1 else set()
        for count in range(routine.required, len(routine.inputs) + 1):
            properties = found[f"call {routine.name}({', '.join(routine.inputs[:count])})"]
            properties.add("procedure" if routine.kind == "p" else f"returns {routine.result}")
            properties |= {f"column {number} {column}" for number, column in enumerate(routine.columns, 1)}
            properties |= {f"EXECUTE by {role}" for role in routine.roles}
            if count < len(routine.inputs):
                properties.add(f"default {routine.inputs[count]} = {routine.defaults[count]}")
            if (types := _chosen_types(db, routine.name, routine.kind == "p", count)) is not None:
                found[f"routine {routine.name}"].add(f"takes untyped arguments as ({', '.join(type_names[oid] for oid in types)})")
    return found


def record(db: psycopg.Connection) -> dict[str, set[str]]:
    db.execute("SET search_path = pg_catalog; SET jit = off")
    found = {**_routines(db), **{subject: set() for (subject,) in db.execute(_MEMBERS + _OTHERS)}}
    for name, kind, privileges, columns in db.execute(_MEMBERS + _RELATIONS):
        found[f"relation {name}"] = set(privileges)
        for number, (column, type_name, default) in enumerate(columns, 1):
            properties = found[f"column {name}.{column}"] = {f"type {type_name}"}
            # An update appends the new columns of a table, so only those of other relations have a fixed position.
            if kind in "vc":
                properties.add(f"position {number}")
            if default is not None and "coldfront._" not in default:
                properties.add(f"default {default}")
    return found
