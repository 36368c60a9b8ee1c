-- Ownership of Iceberg tables.
--
-- A copy of a database (from TEMPLATE, a base backup or a dump) has the same registry and reads the same tables. Each
-- of the two would mistake the rows that the other archives later for leftovers. To prevent this, the table property
-- coldfront.owner holds a random token that is known only to the database that archived most recently.
--
-- The token is renewed for each range, during the export and after the cutover, so earlier copies do not know it. It is
-- first recorded here in a separate transaction, so a crash never leaves an unknown token in the lake. Operations that
-- remove rows based on this database's state check ownership first. For other writes, see lake/copy_guard.sql.

CREATE OR REPLACE FUNCTION coldfront._database_id(p_name name) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('%s/%s', c.system_identifier, d.oid)
      FROM pg_control_system() AS c, pg_database AS d
     WHERE d.datname = p_name;
$$;

CREATE OR REPLACE FUNCTION coldfront._database_oid() RETURNS oid
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT oid FROM pg_database WHERE datname = current_database();
$$;

-- Returns the UUID of the table that the catalog has under this name. See coldfront.tiered_views.table_uuid.
CREATE OR REPLACE FUNCTION coldfront._lake_uuid(p_ref text) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._describe_lake_table(p_ref) ->> 'uuid';
$$;

-- Clears the table UUID recorded for a relation. Returns true if the catalog now has a different table of that name.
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

-- Records a table's next token. _hold_lake_table then writes it to the table.
CREATE OR REPLACE FUNCTION coldfront._note_token(p_ref text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO coldfront.lake_token AS t (iceberg_table, tokens) VALUES (p_ref, ARRAY[gen_random_uuid()::text])
        ON CONFLICT (iceberg_table) DO UPDATE SET tokens = t.tokens || excluded.tokens;
$$;

-- Returns the most recently recorded token, which may not have been written to the table yet.
CREATE OR REPLACE FUNCTION coldfront._last_token(p_ref text) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT tokens[cardinality(tokens)] FROM coldfront.lake_token WHERE iceberg_table = p_ref;
$$;

-- Returns the token stored in the Iceberg table, or NULL if it has none. A table that the catalog does not show may
-- have any owner, so it raises an error.
CREATE OR REPLACE FUNCTION coldfront._lake_token(p_ref text) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._await_relocation();
    RETURN nullif(coldfront._lake_property(p_ref, 'coldfront.owner'), '');
END
$$;

-- Also returns NULL if the catalog does not show the table. That result must never permit a change of the table.
CREATE OR REPLACE FUNCTION coldfront._token_if_shown(p_ref text) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN coldfront._lake_token(p_ref);
EXCEPTION WHEN undefined_table OR invalid_schema_name THEN
    RETURN NULL;
END
$$;

-- Returns true if a table with this token belongs to another database. A table without a token predates tokens or was
-- created by another program. A copy in the same cluster as its original is recognized even before the token changes.
CREATE OR REPLACE FUNCTION coldfront._has_other_owner(p_ref text, p_token text) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT p_token IS NOT NULL
       AND NOT EXISTS (SELECT FROM coldfront.lake_token AS t
                        WHERE t.iceberg_table = p_ref AND p_token = ANY (t.tokens)
                          AND NOT EXISTS (SELECT FROM pg_database AS d
                                           WHERE d.datname <> current_database()
                                             AND starts_with(t.noted_by || '/',
                                                             coldfront._database_id(d.datname) || '/')));
$$;

-- Returns a table's token, or raises an error if the table belongs to another database.
CREATE OR REPLACE FUNCTION coldfront._require_lake_owner(p_ref text) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_token text := coldfront._lake_token(p_ref);
BEGIN
    PERFORM coldfront._require_owner_token(p_ref, v_token);
    RETURN v_token;
END
$$;

-- Like _require_lake_owner, for a caller that has already read the token.
CREATE OR REPLACE FUNCTION coldfront._require_owner_token(p_ref text, p_token text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._has_other_owner(p_ref, p_token) THEN
        PERFORM coldfront._raise_other_owner(p_ref);
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._raise_other_owner(p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
BEGIN
    SELECT * INTO v_entry FROM coldfront.tiered_views WHERE iceberg_table = p_ref;
    RAISE EXCEPTION 'coldfront: the Iceberg table of %.% belongs to another database',
        quote_ident(v_entry.schema_name), quote_ident(v_entry.table_name)
        USING ERRCODE = '55000',
              DETAIL = 'This database is a copy or was restored from a backup. '
                       'Each database would remove rows and files that the other needs.',
              HINT = format('Run archiving and maintenance only in the other database. To give up the cold rows here, '
                            'run %s, which keeps the Iceberg table and the rows in PostgreSQL. '
                            'To give this database its own table, run SELECT coldfront.make_independent(%L, %L). '
                            'If it replaces the other one, run '
                            'SELECT coldfront.take_over(%L, %L) or coldfront-archiver take-over.',
                            coldfront._way_out(v_entry), v_entry.schema_name, v_entry.table_name,
                            v_entry.schema_name, v_entry.table_name);
END
$$;

CREATE OR REPLACE FUNCTION coldfront._raise_other_table(p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RAISE EXCEPTION 'coldfront: the name % now refers to another table in the Iceberg catalog', p_ref
        USING ERRCODE = '55000',
              HINT = 'Restore the previous values of coldfront.catalog_url and coldfront.warehouse, '
                     'or drop the relation with p_purge = false, which keeps this Iceberg table.';
END
$$;

-- Checks that this database owns a relation's Iceberg table, and writes the latest recorded token to it.
CREATE OR REPLACE FUNCTION coldfront._hold_lake_table(p_schema text, p_table text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref   text :=
        (SELECT iceberg_table FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table);
    v_token text := coldfront._require_lake_owner(v_ref);
BEGIN
    IF coldfront._last_token(v_ref) IS DISTINCT FROM v_token THEN
        PERFORM coldfront._give_token(v_ref);
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._give_token(p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- The latest token can change until the write lock is held.
    PERFORM coldfront._claim_iceberg_lock(p_ref);
    PERFORM coldfront._set_lake_property(p_ref, 'coldfront.owner', coldfront._last_token(p_ref));
    UPDATE coldfront.lake_token SET tokens = tokens[cardinality(tokens):] WHERE iceberg_table = p_ref;
END
$$;

-- Gives up ownership of a table, so that another database can take it.
CREATE OR REPLACE FUNCTION coldfront._disown(p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_other boolean := coldfront._unbind(p_ref);
    v_token text := CASE WHEN NOT coldfront._is_lost(p_ref) THEN coldfront._token_if_shown(p_ref) END;
    v_doubt text := coldfront._doubt_of_origin();
BEGIN
    IF NOT v_other AND v_token IS NOT NULL AND NOT coldfront._has_other_owner(p_ref, v_token)
       AND coldfront._owns_files(p_ref) THEN
        -- In a REST catalog, the token is also that of the predecessor.
        IF v_doubt IS NOT NULL AND NOT coldfront._lake_is_embedded() AND coldfront._is_inherited(p_ref) THEN
            RAISE EXCEPTION 'coldfront: cannot release Iceberg table % yet, because %', p_ref, v_doubt
                USING ERRCODE = '55000', HINT = coldfront._origin_advice() || '.';
        END IF;
        PERFORM coldfront._mark_original(p_ref) WHERE coldfront._doubts_succession();
        PERFORM coldfront._set_lake_property(p_ref, 'coldfront.owner', '');
    ELSIF NOT v_other THEN
        PERFORM coldfront._mark_original(p_ref);
    END IF;
    -- A table that a REST catalog hides still has its token, which a later adoption must recognize. A server in doubt
    -- keeps the record too, so that an adoption cannot make the original's table its own.
    DELETE FROM coldfront.lake_token
     WHERE iceberg_table = p_ref AND (v_other OR v_token IS NOT NULL OR tokens = '{}' OR coldfront._lake_is_embedded()
                                      OR NOT coldfront._is_this_database(noted_by))
       AND (v_other OR v_doubt IS NULL OR NOT coldfront._is_this_database(noted_by));
END
$$;

-- Returns true if a drop must keep the Iceberg table because it belongs to another relation or database, and raises an
-- error if a purge was requested in that case. A drop is irreversible, so a copy may not drop the table even while its
-- token is still current. A table that is not shown passes, and _keep_relation checks it again.
CREATE OR REPLACE FUNCTION coldfront._drop_keeps_lake_table(p_ref text, p_purge boolean) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_other   boolean := coldfront._unbind(p_ref);
    v_foreign boolean;
BEGIN
    PERFORM coldfront._notice_clone();
    -- Without its metadata file a table names no files, so any database may drop it from its own catalog.
    v_foreign := NOT coldfront._is_lost(p_ref)
        AND (v_other OR coldfront._has_other_owner(p_ref, coldfront._token_if_shown(p_ref))
             OR NOT coldfront._owns_files(p_ref));
    IF v_other AND p_purge THEN
        PERFORM coldfront._raise_other_table(p_ref);
    ELSIF v_foreign AND p_purge THEN
        PERFORM coldfront._raise_other_owner(p_ref);
    ELSIF v_foreign AND NOT v_other THEN
        PERFORM coldfront._mark_original(p_ref);
    END IF;
    RETURN v_foreign;
END
$$;
