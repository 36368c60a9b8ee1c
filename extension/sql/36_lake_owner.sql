-- Whose a table in the lake is. A copy of a database (TEMPLATE, a base backup, a restored dump) has the same registry and
-- reads the same tables, but takes for left-overs what the original archives after the copy was made, and the other way round.
-- So each table has a property, coldfront.owner, with a random token that only the database knows which archived last. It
-- is renewed for each range, with the export and after the cutover, and noted here first, in an earlier transaction:
-- a copy that was made before does not know it, and a crash leaves the lake with one that is known. Whatever removes rows on
-- the strength of what this database knows asks here first. Reads and statements of applications do not.

CREATE OR REPLACE FUNCTION coldfront._database_id(p_name name) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('%s/%s', c.system_identifier, d.oid) FROM pg_control_system() AS c, pg_database AS d WHERE d.datname = p_name;
$$;

CREATE TABLE IF NOT EXISTS coldfront.lake_token (
    iceberg_table text PRIMARY KEY,
    -- Those that the table may have; it is to have the last one.
    tokens        text[] NOT NULL,
    noted_by      text NOT NULL DEFAULT coldfront._owner_id()
);
-- Releases before 0.3.0 had another default.
ALTER TABLE coldfront.lake_token ALTER noted_by SET DEFAULT coldfront._owner_id();
COMMENT ON TABLE coldfront.lake_token IS 'By what this database knows its own tables in the lake';
SELECT pg_catalog.pg_extension_config_dump('coldfront.lake_token', '');
GRANT SELECT, INSERT, UPDATE, DELETE ON coldfront.lake_token TO coldfront_admin;

-- Which table of this name the catalog has, by Iceberg's uuid; see coldfront.tiered_views.table_uuid.
CREATE OR REPLACE FUNCTION coldfront._lake_uuid(p_ref text) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT r ->> 'value' FROM coldfront.query(format('SELECT value FROM iceberg_table_properties(%L) WHERE key = ''coldfront.table-uuid''', p_ref)) AS r;
$$;

-- Lets the table of a relation be any one of its name; true if the catalog has another one than before.
CREATE OR REPLACE FUNCTION coldfront._unbind(p_ref text) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_uuid text := (SELECT table_uuid FROM coldfront.tiered_views WHERE iceberg_table = p_ref);
BEGIN
    IF coldfront._is_lost(p_ref) THEN
        RETURN false;
    END IF;
    UPDATE coldfront.tiered_views SET table_uuid = NULL WHERE iceberg_table = p_ref;
    RETURN coalesce(v_uuid <> coldfront._lake_uuid(p_ref), false);
EXCEPTION WHEN undefined_table OR invalid_schema_name THEN
    RETURN false;
END
$$;

-- Notes the next token of a table, which an export or _hold_lake_table gives it.
CREATE OR REPLACE FUNCTION coldfront._note_token(p_ref text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO coldfront.lake_token AS t (iceberg_table, tokens) VALUES (p_ref, ARRAY[gen_random_uuid()::text])
        ON CONFLICT (iceberg_table) DO UPDATE SET tokens = t.tokens || excluded.tokens;
$$;

-- The token that a table has, or is to have next.
CREATE OR REPLACE FUNCTION coldfront._last_token(p_ref text) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT tokens[cardinality(tokens)] FROM coldfront.lake_token WHERE iceberg_table = p_ref;
$$;

CREATE OR REPLACE FUNCTION coldfront._token_option(p_ref text) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('(''coldfront.owner'' = %L)', coldfront._last_token(p_ref));
$$;

-- The token that a table has; NULL if it has none, or is gone.
CREATE OR REPLACE FUNCTION coldfront._lake_token(p_ref text) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._await_relocation();
    RETURN (SELECT nullif(r ->> 'value', '') FROM coldfront.query(format('SELECT value FROM iceberg_table_properties(%L) WHERE key = ''coldfront.owner''', p_ref)) AS r);
EXCEPTION WHEN undefined_table THEN
    RETURN NULL;
END
$$;

-- Whether a table with this token is another database's. One without was made before there were any, or by another program.
-- Beside the original, in one cluster, a copy is known as one from the beginning.
CREATE OR REPLACE FUNCTION coldfront._is_foreign(p_ref text, p_token text) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT p_token IS NOT NULL AND NOT EXISTS (SELECT FROM coldfront.lake_token AS t WHERE t.iceberg_table = p_ref AND p_token = ANY (t.tokens)
        AND NOT EXISTS (SELECT FROM pg_database AS d WHERE d.datname <> current_database() AND starts_with(t.noted_by || '/', coldfront._database_id(d.datname) || '/')));
$$;

-- Raises if a table is another database's; returns its token.
CREATE OR REPLACE FUNCTION coldfront._refuse_foreign(p_ref text) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_token text := coldfront._lake_token(p_ref);
BEGIN
    PERFORM coldfront._refuse_foreign_token(p_ref, v_token);
    RETURN v_token;
END
$$;

-- The same for a token that was read already.
CREATE OR REPLACE FUNCTION coldfront._refuse_foreign_token(p_ref text, p_token text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._is_foreign(p_ref, p_token) THEN
        PERFORM coldfront._raise_foreign(p_ref);
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._raise_foreign(p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
BEGIN
    SELECT * INTO v_entry FROM coldfront.tiered_views WHERE iceberg_table = p_ref;
    RAISE EXCEPTION 'coldfront: the Iceberg table of %.% belongs to another database: this one is a copy, or was restored from a backup',
        quote_ident(v_entry.schema_name), quote_ident(v_entry.table_name)
        USING ERRCODE = '55000', DETAIL = 'Each of the two would remove rows and files that the other one needs.',
            HINT = format('Leave archiving and maintenance to the other one, and drop the relation here with coldfront.drop_iceberg_table(%L, %L, false), which spares the lake. '
                'If this database takes the place of the other one: SELECT coldfront.take_over(%1$L, %2$L), or coldfront-archiver take-over.',
                v_entry.schema_name, v_entry.table_name);
END
$$;

-- The token that an export gives a table, which has to be this database's.
CREATE OR REPLACE FUNCTION coldfront._next_token(p_ref text) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._refuse_foreign(p_ref);
    RETURN coldfront._last_token(p_ref);
END
$$;

-- Makes sure of the table of a relation, and gives it the last token that was noted.
CREATE OR REPLACE FUNCTION coldfront._hold_lake_table(p_schema text, p_table text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref   text := (SELECT iceberg_table FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table);
    v_token text := coldfront._refuse_foreign(v_ref);
BEGIN
    IF coldfront._last_token(v_ref) IS DISTINCT FROM v_token THEN
        PERFORM coldfront._give_token(v_ref);
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._give_token(p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- What the last token is can change until the claim is there.
    PERFORM coldfront._claim_iceberg_lock(p_ref);
    PERFORM coldfront._exec_iceberg_with_claim(p_ref, format('ALTER TABLE %s SET %s', p_ref, coldfront._token_option(p_ref)));
    UPDATE coldfront.lake_token SET tokens = tokens[cardinality(tokens):] WHERE iceberg_table = p_ref;
END
$$;

-- Lets a table of this database go; another one may take it then.
CREATE OR REPLACE FUNCTION coldfront._disown(p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_other boolean := coldfront._unbind(p_ref);
    v_token text := CASE WHEN NOT coldfront._is_lost(p_ref) THEN coldfront._lake_token(p_ref) END;
BEGIN
    IF NOT v_other AND v_token IS NOT NULL AND NOT coldfront._is_foreign(p_ref, v_token) AND coldfront._owns_files(p_ref) THEN
        PERFORM coldfront._exec_iceberg_with_claim(p_ref, format('ALTER TABLE %s SET (''coldfront.owner'' = '''')', p_ref));
    ELSIF NOT v_other THEN
        PERFORM coldfront._mark_original(p_ref);
    END IF;
    DELETE FROM coldfront.lake_token WHERE iceberg_table = p_ref;
END
$$;

-- Whether a drop leaves the lake's table alone, as another relation's or database's. Raises if its objects were to go. A drop cannot be
-- undone, so a copy may not do it either while it and the original still look alike.
CREATE OR REPLACE FUNCTION coldfront._drop_spares(p_ref text, p_purge boolean) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_other   boolean := coldfront._unbind(p_ref);
    -- Without its metadata file a table names no files, so any database may drop it from its own catalog.
    v_foreign boolean := NOT coldfront._is_lost(p_ref)
        AND (v_other OR coldfront._is_foreign(p_ref, coldfront._lake_token(p_ref)) OR NOT coldfront._owns_files(p_ref));
BEGIN
    IF v_other AND p_purge THEN
        RAISE EXCEPTION 'coldfront: the Iceberg catalog has another table % than the one that the relation was made from', p_ref USING ERRCODE = '55000',
            HINT = 'Set coldfront.lakekeeper_endpoint and coldfront.warehouse to what they were for this relation; or drop it with p_purge = false, which spares this table.';
    ELSIF v_foreign AND p_purge THEN
        PERFORM coldfront._raise_foreign(p_ref);
    ELSIF v_foreign AND NOT v_other THEN
        PERFORM coldfront._mark_original(p_ref);
    END IF;
    RETURN v_foreign;
END
$$;

-- One transaction is enough here: if a crash leaves the lake with a token that nobody knows, it is done again.
CREATE OR REPLACE FUNCTION coldfront.take_over(p_schema text, p_table text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref         text;
    v_is_writable boolean;
BEGIN
    PERFORM coldfront._reject_on_standby();
    SELECT iceberg_table, is_writable INTO v_ref, v_is_writable FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: relation %.% is not registered', quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '42P01', HINT = 'See coldfront.tiered_views.';
    ELSIF NOT v_is_writable THEN
        -- Another program's.
        PERFORM coldfront._unbind(v_ref);
        UPDATE coldfront.tiered_views SET table_uuid = coldfront._lake_uuid(v_ref) WHERE iceberg_table = v_ref;
        PERFORM coldfront._take_files(v_ref);
        RETURN;
    END IF;
    -- The end of the transaction binds it to the table that is there now.
    IF coldfront._unbind(v_ref) AND (coldfront._lock_changes(v_ref, coldfront._wal_table(v_ref))
            -- A drain of which nobody knows whether that table has it.
            OR EXISTS (SELECT FROM coldfront.joint_commit WHERE iceberg_table = v_ref AND settled_by < 0)) THEN
        RAISE EXCEPTION 'coldfront: rows of %.% were changed that are not in its former Iceberg table yet', quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '55000', HINT = 'Set coldfront.lakekeeper_endpoint and coldfront.warehouse to what they were, and run coldfront.drain() first.';
    END IF;
    PERFORM coldfront._put_aside(p_schema, p_table, v_ref);
    PERFORM coldfront._note_token(v_ref);
    PERFORM coldfront._give_token(v_ref);
    PERFORM coldfront._take_files(v_ref);
END
$$;
COMMENT ON FUNCTION coldfront.take_over IS 'Makes the Iceberg table of a relation this database''s own, where a copy or a backup of the database goes on in its place';
