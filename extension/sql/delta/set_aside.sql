-- Moves undrained rows of a real table to an ordinary table. See set_aside_conflicts() and take_over().

CREATE OR REPLACE FUNCTION coldfront._on_heap_part(p_table oid, p_statement text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_on_heap_part_wrapper';

CREATE OR REPLACE FUNCTION coldfront._heap_part_rows(p_table oid)
    RETURNS TABLE (at tid, hash bigint, xid bigint, is_updated boolean)
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_heap_part_rows_wrapper';

CREATE OR REPLACE FUNCTION coldfront._remove_heap_part_rows(p_table oid, p_rows tid[]) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_remove_heap_part_rows_wrapper';

-- Replaces each bitmap of deleted rows with a tombstone for each of them, which keeps the number that the row has in
-- the bitmap. The caller has locked the table. See extension/src/delta/positions.rs.
CREATE OR REPLACE FUNCTION coldfront._split_tombstones(p_delta regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._as_owner(p_delta, format(
        'INSERT INTO %1$s (rowid, filename, file_row_number, key_hash) '
        'SELECT rowid - (n::bigint << 40), filename, (~ file_row_number) / 64 * 64 + n, 0 '
        'FROM %1$s, generate_series(0, 63) AS n WHERE file_row_number < 0 AND (key_hash >> n) & 1 = 1', p_delta));
    SELECT coldfront._as_owner(p_delta, format('DELETE FROM %s WHERE file_row_number < 0', p_delta));
$$;

-- Pairs the tombstones of updated rows with their newest versions. Rows with the same identity are interchangeable.
CREATE OR REPLACE FUNCTION coldfront._successors(p_table regclass, p_delta regclass)
    RETURNS TABLE (number bigint, at tid)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT abs(s.rowid), r.at
      FROM (SELECT rowid, hash, row_number() OVER (PARTITION BY hash ORDER BY rowid) AS n
              FROM coldfront._read_as_owner(ARRAY[p_delta], format(
                       'SELECT rowid, key_hash FROM %s WHERE rowid <> 0 AND successor IS NOT NULL', p_delta))
                   AS d (rowid bigint, hash bigint)) AS s
      LEFT JOIN (SELECT at, hash, row_number() OVER (PARTITION BY hash ORDER BY at) AS n
                   FROM coldfront._heap_part_rows(p_table)) AS r USING (hash, n);
$$;

-- Returns the name for a column that is added to a copy of a table's rows. If the table has a column p_name, a number
-- is appended.
CREATE OR REPLACE FUNCTION coldfront._unused_column(p_table regclass, p_name text) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT name FROM generate_series(0, 1600) AS n, concat(p_name, nullif(n, 0)) AS name
     WHERE NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = p_table AND attname = name)
     ORDER BY n LIMIT 1;
$$;

-- Moves the changes with these numbers, and the rows at p_others, to the temporary table that it returns. That table
-- has the columns of a delta, followed by those of the table.
CREATE OR REPLACE FUNCTION coldfront._take_undrained(p_table regclass, p_numbers bigint[], p_others tid[])
    RETURNS regclass
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET row_security = off AS $$
DECLARE
    v_delta   regclass := coldfront._delta((coldfront._entry_of(p_table)).foreign_table);
    v_taken   text := format('pg_temp.coldfront_%s', p_table::oid);
    v_numbers bigint[];
    v_rows    tid[];
    v_query   text;
BEGIN
    SELECT array_agg(number), array_agg(at) INTO v_numbers, v_rows
      FROM (SELECT * FROM coldfront._successors(p_table, v_delta)
              JOIN unnest(p_numbers) AS wanted (number) USING (number)
             WHERE at IS NOT NULL) AS found
      FULL JOIN unnest(p_others) AS others (at) USING (at);
    v_query := format($q$
        SELECT CASE WHEN r.at IS NULL THEN d.rowid ELSE coalesce(r.number, 1) END AS %I,
               d.filename AS %I, d.file_row_number AS %I, t.*
          FROM (SELECT s.* FROM %s AS s JOIN unnest(%L::bigint[]) AS wanted ON wanted = abs(s.rowid)) AS d
          FULL JOIN unnest(%L::bigint[], %L::tid[]) AS r (number, at) ON r.number = abs(d.rowid)
          LEFT JOIN ONLY %s AS t ON t.ctid = r.at$q$,
        coldfront._unused_column(p_table, 'rowid'), coldfront._unused_column(p_table, 'filename'),
        coldfront._unused_column(p_table, 'file_row_number'), v_delta, p_numbers, v_numbers, v_rows, p_table);
    PERFORM coldfront._ddl(p_table, format('CREATE TABLE %s USING heap AS %s WITH NO DATA', v_taken, v_query));
    PERFORM coldfront._on_heap_part(p_table, format('SELECT coldfront._as_owner(%s, %L)', p_table::oid,
                                                    format('INSERT INTO %s %s', v_taken, v_query)));
    PERFORM coldfront._remove_heap_part_rows(p_table, v_rows);
    PERFORM coldfront._as_owner(
        v_delta, format('DELETE FROM %s USING unnest($1) AS wanted WHERE wanted = abs(rowid)', v_delta), p_numbers);
    RETURN v_taken;
END
$$;

-- Takes the undrained rows that the former primary may have drained. They are those of the timelines before p_below,
-- and their later versions. The first write of each session on a later timeline leaves its transaction ID in the delta.
CREATE OR REPLACE FUNCTION coldfront._take_earlier_rows(p_table regclass, p_delta regclass, p_below bigint)
    RETURNS regclass
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_first   bigint;
    v_numbers bigint[];
    v_rows    tid[];
BEGIN
    PERFORM coldfront._split_tombstones(p_delta);
    SELECT * INTO v_first, v_numbers
      FROM coldfront._read_as_owner(ARRAY[p_delta], format(
               'SELECT min(successor) FILTER (WHERE filename IS NULL AND file_row_number >= $1), '
               'array_agg(abs(rowid)) FILTER (WHERE rowid <> 0 AND abs(rowid) < $1) FROM %s', p_delta), p_below)
           AS r (first bigint, numbers bigint[]);
    v_rows := ARRAY(SELECT at FROM coldfront._heap_part_rows(p_table) WHERE is_updated OR (xid >= v_first) IS NOT TRUE
                    EXCEPT SELECT at FROM coldfront._successors(p_table, p_delta));
    IF coldfront._keeps_hot_rows((coldfront._entry_of(p_table)).foreign_table) THEN
        v_rows := ARRAY(SELECT unnest(v_rows) INTERSECT SELECT coldfront._rows_below_cutoff(p_table));
    END IF;
    RETURN coldfront._take_undrained(p_table, v_numbers, v_rows);
END
$$;
