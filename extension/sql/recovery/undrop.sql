-- Saves the definition of a decoupled table when it is dropped, and re-creates the table from it.
--
-- The definition is stored as SQL text, so that a dropped table does not keep its schema, types or roles from being
-- dropped. Later tables can take the names of its relations and sequences. The statements therefore use
-- unique placeholder names, and the objects are renamed once they exist.

-- Returns the statements that give a relation or sequence its owner and privileges, including their grantors.
CREATE OR REPLACE FUNCTION coldfront._privilege_statements(p_relation regclass) RETURNS text[]
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT ARRAY[format('ALTER TABLE %s OWNER TO %s', p_relation, c.relowner::regrole),
                 format('SELECT coldfront._revoke_all(%L)', p_relation)]
           || ARRAY(SELECT concat('SET LOCAL ROLE ' || nullif(g.grantor, c.relowner)::regrole || '; ',
                                  format('GRANT %s %s ON %s TO %s', g.privilege_type, '(' || quote_ident(l.name) || ')',
                                         p_relation, coldfront._grantee(g.grantee)),
                                  CASE WHEN g.is_grantable THEN ' WITH GRANT OPTION' END)
                      FROM (SELECT NULL::name,
                                   coalesce(c.relacl,
                                            acldefault(CASE c.relkind WHEN 'S' THEN 's' ELSE 'r' END::"char",
                                                       c.relowner))
                            UNION ALL
                            SELECT attname, attacl FROM pg_attribute WHERE attrelid = c.oid AND NOT attisdropped)
                           AS l (name, acl),
                           aclexplode(l.acl) WITH ORDINALITY AS g
                     ORDER BY g.grantor <> c.relowner, l.name NULLS FIRST, g.ordinality)
      FROM pg_class AS c
     WHERE c.oid = p_relation;
$$;

-- Returns the statements that re-create the constraints, rules, triggers and comments of a relation.
CREATE OR REPLACE FUNCTION coldfront._attachment_statements(p_relation regclass) RETURNS text[]
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH attached (class, oid, kind, name, statement) AS (
        -- The column definitions of a foreign table have already created NOT NULL constraints, but under other names.
        (SELECT k.tableoid, k.oid, 'CONSTRAINT', k.conname,
                -- See _column_list_of.
                CASE WHEN NOT (coldfront._is_real(p_relation) AND k.contype IN ('c', 'n') AND k.convalidated)
                     THEN format('ALTER TABLE %s %s ADD CONSTRAINT %I %s', p_relation,
                                 'ALTER ' || quote_ident(a.attname) || ' DROP NOT NULL,', k.conname,
                                 coldfront._constraint_definition(k.oid)) END
           FROM pg_constraint AS k
           LEFT JOIN pg_attribute AS a ON k.contype = 'n' AND (a.attrelid, a.attnum) = (k.conrelid, k.conkey[1])
            AND NOT coldfront._is_real(p_relation)
          WHERE k.conrelid = p_relation AND k.contype NOT IN ('f', 't')
          ORDER BY k.contype)
        UNION ALL
        SELECT tableoid, oid, 'RULE', rulename, pg_get_ruledef(oid)
          FROM pg_rewrite
         WHERE ev_class = p_relation AND rulename <> '_RETURN'
        UNION ALL
        SELECT tableoid, oid, 'TRIGGER', tgname, coldfront._trigger_definition(oid)
          FROM pg_trigger
         WHERE tgrelid = p_relation AND NOT tgisinternal)
    SELECT ARRAY(SELECT statement FROM attached WHERE statement IS NOT NULL)
           || ARRAY(SELECT format('ALTER TABLE %s %s TRIGGER %I', p_relation,
                                  CASE tgenabled WHEN 'D' THEN 'DISABLE'
                                                 WHEN 'A' THEN 'ENABLE ALWAYS'
                                                 ELSE 'ENABLE REPLICA' END, tgname)
                      FROM pg_trigger
                     WHERE tgrelid = p_relation AND tgenabled <> 'O' AND NOT tgisinternal)
           || ARRAY(SELECT format('COMMENT ON %s %I ON %s IS %L', a.kind, a.name, p_relation, d.description)
                      FROM attached AS a
                      JOIN pg_description AS d ON (d.classoid, d.objoid) = (a.class, a.oid))
           || ARRAY(SELECT format('COMMENT ON %s %s IS %L', CASE WHEN d.objsubid = 0 THEN o.type ELSE 'COLUMN' END,
                                  o.identity, d.description)
                      FROM pg_description AS d, pg_identify_object(d.classoid, d.objoid, d.objsubid) AS o
                     WHERE (d.classoid, d.objoid) = ('pg_class'::regclass, p_relation));
$$;

-- Returns the indexes and the identity sequences of a relation, whose names must be unique in its schema.
CREATE OR REPLACE FUNCTION coldfront._named_parts(p_relation regclass) RETURNS SETOF regclass
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT indexrelid FROM pg_index WHERE indrelid = p_relation
    UNION ALL
    SELECT objid FROM pg_depend JOIN pg_sequence ON seqrelid = objid
     WHERE (classid, refclassid, refobjid, deptype) = ('pg_class'::regclass, 'pg_class'::regclass, p_relation, 'i');
$$;

-- Returns the statements that complete a heap table once it has its owner and constraints, and make it a real table.
-- Foreign keys are not validated, because their parents may have changed, and the cold rows are not readable yet.
CREATE OR REPLACE FUNCTION coldfront._real_table_statements(p_table regclass) RETURNS text[]
    LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_column record;
    v_state  record;
    v_all    text[];
BEGIN
    FOR v_column IN SELECT attname, attidentity, pg_get_serial_sequence(p_table::text, attname)::regclass AS sequence
                      FROM pg_attribute WHERE attrelid = p_table AND attidentity <> '' AND NOT attisdropped LOOP
        -- The sequence of a partition belongs to its parent.
        CONTINUE WHEN v_column.sequence IS NULL;
        v_state := coldfront._sequence_state(v_column.sequence);
        v_all := v_all
                 || format('ALTER TABLE %s ALTER %I ADD GENERATED %s AS IDENTITY (SEQUENCE NAME %s %s)',
                           p_table, v_column.attname,
                           CASE v_column.attidentity WHEN 'a' THEN 'ALWAYS' ELSE 'BY DEFAULT' END, v_column.sequence,
                           regexp_replace(coldfront._sequence_definition(v_column.sequence), '^AS \w+', ''))
                 || format('SELECT setval(%L, %L, %L)', v_column.sequence, v_state.last_value, v_state.is_called);
    END LOOP;
    RETURN v_all || ARRAY(SELECT creation FROM coldfront._table_parts(p_table) WHERE kind IN ('index', 'policy'))
           || ARRAY(SELECT format('ALTER TABLE %s ADD CONSTRAINT %I %s %s', p_table, k.conname,
                                  pg_get_constraintdef(k.oid), CASE WHEN k.convalidated THEN 'NOT VALID' END)
                      FROM pg_constraint AS k
                      LEFT JOIN pg_constraint AS parent ON parent.oid = k.conparentid
                     WHERE k.conrelid = p_table AND k.contype = 'f' AND parent.conrelid IS DISTINCT FROM p_table)
           || (SELECT format(
                          'ALTER TABLE %s %s ROW LEVEL SECURITY, %s FORCE ROW LEVEL SECURITY, REPLICA IDENTITY %s, '
                          'SET ACCESS METHOD iceberg',
                          p_table, CASE WHEN relrowsecurity THEN 'ENABLE' ELSE 'DISABLE' END,
                          CASE WHEN NOT relforcerowsecurity THEN 'NO' END,
                          coalesce((SELECT format('USING INDEX %I', i.relname)
                                      FROM pg_index JOIN pg_class AS i ON i.oid = indexrelid
                                     WHERE indrelid = p_table AND indisreplident),
                                   CASE relreplident WHEN 'f' THEN 'FULL' WHEN 'd' THEN 'DEFAULT' ELSE 'NOTHING' END))
                 FROM pg_class
                WHERE oid = p_table);
END
$$;

-- Returns the statements that re-create the relations of a decoupled table.
CREATE OR REPLACE FUNCTION coldfront._definition_statements(p_real regclass, p_cold regclass) RETURNS text[]
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_sequences regclass[] := ARRAY(SELECT sequence FROM coldfront._sequences_of(p_real));
    v_object    regclass;
    v_state     record;
    v_all       text[];
BEGIN
    FOREACH v_object IN ARRAY v_sequences LOOP
        v_state := coldfront._sequence_state(v_object);
        v_all := v_all || format('CREATE SEQUENCE %s %s', v_object, coldfront._sequence_definition(v_object))
                       || format('SELECT setval(%L, %L, %L)', v_object, v_state.last_value, v_state.is_called);
    END LOOP;
    v_all := v_all || format('CREATE FOREIGN TABLE %s (%s) SERVER coldfront OPTIONS (%s)', p_cold,
                             coldfront._column_definitions(p_cold, p_cold), coldfront._foreign_options(p_cold))
             || format('CREATE TABLE %s (%s) USING heap %s', p_real, coldfront._column_list_of(p_real),
                       coldfront._with_clause(p_real));
    FOREACH v_object IN ARRAY v_sequences || ARRAY[p_cold, p_real] LOOP
        v_all := v_all || coldfront._attachment_statements(v_object) || coldfront._privilege_statements(v_object);
    END LOOP;
    v_all := v_all || coldfront._real_table_statements(p_real);
    RETURN v_all || ARRAY(SELECT format('ALTER SEQUENCE %s OWNED BY %s.%I', sequence, p_real, "column")
                            FROM coldfront._sequences_of(p_real));
END
$$;

-- Stores the definition of a relation that is being dropped. The function runs as its owner because administrators
-- cannot write that column. Its settings make constants print in a form that every session reads back unchanged.
CREATE OR REPLACE FUNCTION coldfront._save_definition(p_uuid text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET datestyle = 'ISO, YMD'
    SET intervalstyle = postgres SET extra_float_digits = 3 SET standard_conforming_strings = on AS $$
DECLARE
    v_entry       coldfront.tiered_views := (SELECT v FROM coldfront.tiered_views AS v
                                               JOIN coldfront.kept_table AS k USING (iceberg_table)
                                              WHERE k.table_uuid = p_uuid AND k.definition IS NULL);
    v_cold        regclass := coldfront._foreign_table(v_entry.foreign_table);
    v_real        regclass := coldfront._heap_part(v_entry.foreign_table);
    v_placeholder name := 'coldfront_' || md5(gen_random_uuid()::text);
    v_description jsonb := coldfront._describe_relation(v_entry.iceberg_table);
    v_parts       regclass[] :=
        ARRAY(SELECT sequence FROM coldfront._sequences_of(v_real) UNION ALL SELECT coldfront._named_parts(v_real));
    v_sequences   jsonb :=
        (SELECT jsonb_object_agg(v_placeholder || oid, relname) FROM pg_class WHERE oid = ANY (v_parts));
    v_statements  text[];
BEGIN
    BEGIN
        PERFORM coldfront._unguarded(object, format('ALTER TABLE %s RENAME TO %I', object, name))
           FROM (VALUES (v_real, v_placeholder::text), (v_cold, v_placeholder)
                 UNION
                 SELECT part, v_placeholder || part::oid FROM unnest(v_parts) AS part) AS o (object, name)
          WHERE object IS NOT NULL;
        UPDATE coldfront.tiered_views SET table_name = v_placeholder, foreign_table = v_placeholder
         WHERE iceberg_table = v_entry.iceberg_table;
        v_statements := coldfront._definition_statements(v_real, v_cold);
        -- Undo the renames, so that the messages and event triggers of the drop see the real names.
        RAISE no_data_found;
    EXCEPTION WHEN no_data_found THEN
    END;
    UPDATE coldfront.kept_table
       SET definition = jsonb_build_object(
               'statements', v_statements, 'placeholder', v_placeholder, 'sequences', v_sequences,
               'write_path', v_description -> 'write_path', 'maintenance', v_description -> 'maintenance',
               'vectors', coldfront._describe_vectors(v_entry), 'created_at', v_entry.created_at,
               'offloading', coldfront._describe_offloading(v_real),
               'dependencies', coldfront._list_dependencies(ARRAY[v_real, v_cold]),
               'named_relations', coldfront._list_named_relations(ARRAY[v_real, v_cold]))
     WHERE table_uuid = p_uuid;
END
$$;

-- Records a table that is being dropped, with its undrained rows and its definition. Returns "kept", "not shown" if a
-- REST catalog may be hiding the Iceberg table or its directory may be away, or NULL if there is nothing to keep.
CREATE OR REPLACE FUNCTION coldfront._keep_relation(p coldfront.tiered_views, p_expires boolean, p_purges boolean)
    RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_view     regclass := format('%I.%I', p.schema_name, p.table_name);
    v_cold     regclass := coldfront._foreign_table(p.foreign_table);
    v_delta    regclass := coldfront._delta(p.foreign_table);
    v_has_left boolean := (SELECT relkind = 'r' FROM pg_class WHERE oid = v_view) AND NOT coldfront._is_real(v_view);
    v_obstacle text := CASE WHEN v_has_left THEN 'It was converted to another access method, and kept its rows.'
                            WHEN coldfront._kind(p) IN ('by_rows', 'by_partitions')
                                THEN 'It was the cold tier of a tiered table, and lacks the hot rows.' END;
    -- Only DROP TABLE, which lets the files expire, drops the heap part of a table that is tiered by rows.
    v_stays    boolean := v_has_left OR (coldfront._kind(p) = 'by_rows' AND NOT p_expires);
    v_uuid     text;
    v_token    text;
    v_is_shown boolean;
    v_is_lost  boolean;
BEGIN
    IF p_purges AND coldfront._lake_is_embedded() THEN
        RETURN NULL;
    END IF;
    SELECT uuid, token INTO v_uuid, v_token FROM coldfront._identify(p.iceberg_table);
    v_is_shown := v_uuid IS NOT NULL;
    v_is_lost := NOT v_is_shown AND coldfront._metadata_location(p.iceberg_table) IS NOT NULL;
    -- The catalog may have hidden the table from the caller's check.
    PERFORM coldfront._raise_other_table(p.iceberg_table) WHERE v_uuid <> p.table_uuid;
    PERFORM coldfront._require_owner_token(p.iceberg_table, v_token);
    v_uuid := coalesce(v_uuid, CASE WHEN v_is_lost OR NOT coldfront._lake_is_embedded() THEN p.table_uuid END);
    IF v_uuid IS NULL THEN
        PERFORM coldfront._drain_before_drop(p, false, false)
          WHERE v_is_lost AND NOT v_stays AND coldfront._has_changes(v_delta);
        RETURN NULL;
    END IF;
    PERFORM coldfront._lock_relation(v_view), coldfront._lock_relation(v_cold);
    -- A pending commit knows its table only by name, and taking the lock skips it if the table is hidden just then.
    PERFORM coldfront._publish_pending(p.iceberg_table) WHERE v_is_shown;
    PERFORM coldfront._refuse_protected(p.iceberg_table, p.schema_name, p.table_name) WHERE v_is_shown;
    IF EXISTS (SELECT FROM pg_publication WHERE pubname = 'coldfront_news') AND v_obstacle IS NULL
            AND (coldfront._write_path(p.foreign_table) = 'wal' OR EXISTS (SELECT FROM coldfront._sequences_of(v_view))
                 OR EXISTS (SELECT FROM coldfront._columns(v_view) WHERE identity)) THEN
        v_obstacle := 'The other servers of the mesh have discarded their undrained rows and sequence values.';
    END IF;
    IF NOT v_stays AND coldfront._has_changes(v_delta) THEN
        v_obstacle := coalesce(coldfront._drain_before_drop(p, v_is_shown, p_purges), v_obstacle);
    END IF;
    PERFORM coldfront._keep_table(p, v_uuid, coalesce(v_token, coldfront._last_token(p.iceberg_table)), p_expires,
                                  v_obstacle);
    UPDATE coldfront.kept_table SET stored_as = iceberg_table
     WHERE table_uuid = v_uuid AND (p_purges OR NOT (v_is_shown OR v_is_lost));
    -- Any database may drop a lost table, but a copy must not remove the files if they come back. Neither does a
    -- drop make an inherited table a successor's own.
    UPDATE coldfront.kept_table AS k SET dropped_by = t.noted_by FROM coldfront.lake_token AS t
     WHERE k.table_uuid = v_uuid AND t.iceberg_table = k.iceberg_table
       AND (v_is_lost AND NOT coldfront._is_this_database(t.noted_by) OR coldfront._claimant(t.noted_by) = t.noted_by);
    PERFORM coldfront._note_purge(v_uuid) WHERE p_purges;
    BEGIN
        PERFORM coldfront._save_definition(v_uuid) WHERE NOT v_stays AND coldfront._kind(p) <> 'by_partitions';
    EXCEPTION WHEN OTHERS THEN
        -- A purge is the way to get rid of a damaged table.
        UPDATE coldfront.kept_table SET obstacle = format('Its definition could not be saved: %s.', SQLERRM)
         WHERE table_uuid = v_uuid;
        IF NOT p_purges THEN
            RAISE;
        END IF;
    END;
    PERFORM coldfront._rename_lake_table(p.iceberg_table, coldfront._dropped_name(p.iceberg_table, v_uuid),
                                         v_uuid, NULL) WHERE v_is_lost;
    RETURN CASE WHEN v_is_shown THEN 'kept' ELSE 'not shown' END;
END
$$;

-- A table can be purged even if it cannot be drained now, and dropped if its changes conflict with the lake or it is
-- damaged. This then returns why it cannot be restored. Any other failure may pass, so it prevents the drop.
CREATE OR REPLACE FUNCTION coldfront._drain_before_drop(p coldfront.tiered_views, p_is_shown boolean, p_purges boolean)
    RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_cold     regclass := coldfront._foreign_table(p.foreign_table);
    v_purge    text := format('SELECT coldfront.drop_iceberg_table(%L, %L, true)', p.schema_name, p.table_name);
    v_obstacle text;
BEGIN
    IF NOT p_is_shown THEN
        RAISE EXCEPTION 'the catalog does not show the table' USING ERRCODE = '42P01';
    ELSIF p_purges THEN
        -- A drain that fails only at COMMIT would prevent the purge.
        v_obstacle := coldfront._drain_trouble(coldfront._delta(p.foreign_table));
        IF v_obstacle IS NOT NULL AND coldfront._recovery_window() = '0' THEN
            RAISE EXCEPTION '%', v_obstacle;
        ELSIF v_obstacle IS NOT NULL THEN
            PERFORM coldfront._upkeep(jsonb_build_object('task', 'probe_write', 'table', p.iceberg_table));
        END IF;
        PERFORM coldfront._require_published(p.iceberg_table);
    END IF;
    PERFORM coldfront._drain(v_cold);
    RETURN NULL;
EXCEPTION WHEN OTHERS THEN
    v_obstacle := format('Its undrained changes were discarded, because they could not be drained: %s.', SQLERRM);
    IF p_purges THEN
        RETURN v_obstacle;
    ELSIF SQLSTATE IN ('42P01', '3F000', '42704') THEN
        RAISE EXCEPTION 'coldfront: cannot drop % because it has undrained changes and the catalog does not show %',
            coldfront._view_of(p), p.iceberg_table USING ERRCODE = '55000',
            HINT = CASE WHEN coldfront._lake_is_embedded() THEN 'Check that the warehouse has its directory. '
                        ELSE 'Check that the warehouse is active and that this server may see the table. ' END
                   || coldfront._lost_hint(p);
    ELSIF SQLSTATE = '55P03' OR SQLSTATE LIKE '40%' THEN
        RAISE;
    -- A conflict shares its SQLSTATE with the refusals of a catalog.
    ELSIF (CASE SQLSTATE WHEN '55000' THEN cardinality(coldfront._conflicts(v_cold)) > 0
                         ELSE SQLSTATE = 'XX001' END) THEN
        RAISE WARNING 'coldfront: coldfront.undrop_table() will not be able to restore %', coldfront._view_of(p)
            USING DETAIL = v_obstacle;
        RETURN v_obstacle;
    END IF;
    RAISE EXCEPTION 'coldfront: cannot drop % because its changes could not be drained: %',
        coldfront._view_of(p), SQLERRM USING ERRCODE = SQLSTATE,
        HINT = CASE WHEN SQLSTATE = '58030' AND coldfront._loss_of(p) IS NOT NULL THEN coldfront._lost_hint(p)
                    ELSE format('Remove the cause and try again, or discard the cold rows with %s.', v_purge) END;
END
$$;

-- Re-creates and registers a relation under the name p_name, for the Iceberg table p_ref.
CREATE OR REPLACE FUNCTION coldfront._restore_definition(p coldfront.kept_table, p_name text, p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET standard_conforming_strings = on
    SET intervalstyle = postgres AS $$
DECLARE
    v_role        text := current_setting('role');
    v_placeholder text := p.definition ->> 'placeholder';
    v_foreign     name := coldfront._foreign_table_name(p.schema_name, p_name);
    v_statement   text;
    v_part        record;
    v_table       text := format('%I.%I', p.schema_name, p.table_name);
    v_owner       regrole;
    v_restored    oid[];
BEGIN
    PERFORM coldfront._keep_schema_names();
    PERFORM coldfront._verify_dependencies(p.definition -> 'dependencies', v_table, current_user);
    -- The user's relation is the last one that gets its owner.
    SELECT owner::regrole INTO v_owner
      FROM (SELECT owner
              FROM jsonb_array_elements_text(p.definition -> 'statements') WITH ORDINALITY AS s (statement, number),
                   substring(statement FROM '^ALTER TABLE (?:[^" ]|"[^"]*")+ OWNER TO (.*)$') AS owner
             WHERE owner IS NOT NULL
             ORDER BY number DESC LIMIT 1) AS last;
    FOR v_statement IN SELECT jsonb_array_elements_text(p.definition -> 'statements') LOOP
        PERFORM coldfront._ddl_for(v_owner, v_statement);
        IF current_setting('role') <> v_role THEN
            PERFORM set_config('role', v_role, true);
        END IF;
    END LOOP;
    v_restored := ARRAY[format('%I.%I', p.schema_name, v_placeholder)::regclass,
                        coldfront._foreign_table(v_placeholder), coldfront._base_table(v_placeholder)];
    PERFORM coldfront._verify_named_relations(p.definition -> 'named_relations', v_restored, v_table);
    PERFORM coldfront._refuse_new_dependencies(p.definition -> 'dependencies', v_restored, v_table);
    PERFORM coldfront._ddl(NULL,
        format('ALTER FOREIGN TABLE %s OPTIONS (SET table_name %L, SET relation %L)',
               coldfront._cold_name(v_placeholder), (parse_ident(p_ref))[3], p.schema_name || '.' || p_name));
    PERFORM coldfront._ddl(NULL, format('ALTER TABLE %I.%I RENAME TO %I', p.schema_name, v_placeholder, p_name));
    -- The list of sequences also has the indexes of a real table.
    FOR v_part IN SELECT c.oid::regclass, nspname, coalesce(p.definition -> 'sequences' ->> relname, v_foreign) AS name
                    FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = relnamespace
                   WHERE c.oid IN (coldfront._foreign_table(v_placeholder), coldfront._base_table(v_placeholder))
                      OR p.definition -> 'sequences' ? relname LOOP
        PERFORM coldfront._ddl(NULL,
            format('ALTER TABLE %s RENAME TO %I', v_part.oid, coldfront._unused_name(v_part.nspname, v_part.name)));
    END LOOP;
    -- Commit stamps are named after created_at. With a new one, older backups would take later commits for another
    -- writer's and show them.
    INSERT INTO coldfront.tiered_views (schema_name, table_name, iceberg_table, foreign_table, is_iceberg_only,
                                        table_uuid, created_at)
    VALUES (p.schema_name, p_name, p_ref, v_foreign, true, p.table_uuid, (p.definition ->> 'created_at')::timestamptz);
    INSERT INTO coldfront.maintenance_config
    SELECT *
      FROM jsonb_populate_record(NULL::coldfront.maintenance_config,
                                 nullif(p.definition -> 'maintenance', 'null')
                                 || jsonb_build_object('schema_name', p.schema_name, 'table_name', p_name)) AS m
     WHERE m.table_name IS NOT NULL;
    PERFORM coldfront._apply_vectors(p.schema_name, p_name, p.definition -> 'vectors');
    PERFORM coldfront._construct_table(v_foreign, p.definition ->> 'write_path')
      WHERE coldfront._heap_part(v_foreign) IS NOT NULL;
    -- An earlier release may have saved a view. Up to 0.3.0, it did so without a base table and its write path.
    PERFORM coldfront._convert_older_table(p_ref);
    PERFORM coldfront._switch_write_path(v_foreign, 'wal')
      WHERE p.definition ->> 'write_path' <> coldfront._write_path(v_foreign);
    PERFORM coldfront._restore_offloading(format('%I.%I', p.schema_name, p_name)::regclass,
                                          p.definition -> 'offloading');
EXCEPTION WHEN undefined_object OR undefined_function OR undefined_table OR invalid_schema_name THEN
    RAISE EXCEPTION 'coldfront: cannot restore dropped table %.%: %',
        quote_ident(p.schema_name), quote_ident(p.table_name), SQLERRM
        USING ERRCODE = SQLSTATE, HINT = 'Create the missing object, and try again.';
END
$$;

CREATE OR REPLACE FUNCTION coldfront.undrop_table(p_schema text, p_table text, p_new_name text DEFAULT NULL,
                                                  p_uuid text DEFAULT NULL)
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_kept   coldfront.kept_table := coldfront._lock_kept_table(p_schema, p_table, p_uuid);
    v_stored text := coldfront._locate_kept_table(v_kept);
    v_name   text := coalesce(p_new_name, p_table);
    v_ref    text := v_kept.iceberg_table;
BEGIN
    IF v_stored IS NULL THEN
        RAISE EXCEPTION 'coldfront: cannot restore dropped table %.%', quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '55000',
                  DETAIL = format('Its Iceberg table %s is missing, or another database has taken it over.',
                                  v_kept.stored_as);
    ELSIF v_kept.obstacle IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: cannot restore dropped table %.%', quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '55000', DETAIL = v_kept.obstacle,
                  HINT = format(
                      'To read the rows that are in the lake, run SELECT coldfront.adopt_iceberg_table(%L, %L, %L).',
                      p_schema, (parse_ident(v_stored))[3], (parse_ident(v_stored))[2]);
    ELSIF to_regclass(format('%I.%I', p_schema, v_name)) IS NOT NULL THEN
        RAISE EXCEPTION 'relation "%" already exists', v_name
            USING ERRCODE = '42P07', HINT = 'Pass a different name as p_new_name.';
    END IF;
    PERFORM coldfront._publish_pending(v_stored);
    PERFORM coldfront._check_new_relation(p_schema, v_name), coldfront._forget_kept_table(v_kept.table_uuid);
    IF v_stored <> v_ref
       AND (NOT coldfront._vacate_lake_name(v_ref) OR EXISTS (SELECT FROM coldfront._identify(v_ref))) THEN
        v_ref := coldfront._alternative_name(v_ref, v_kept.table_uuid);
    END IF;
    PERFORM coldfront._claim_iceberg_lock(v_ref), coldfront._restore_definition(v_kept, v_name, v_ref);
    -- The saved definition does not say who has written to the table.
    PERFORM coldfront._distrust_generated_columns(v_ref);
    -- A REST catalog cannot roll back, so it is changed only after everything that may be refused.
    PERFORM coldfront._restore_lake_name(v_kept.iceberg_table, v_kept.table_uuid, v_ref);
    -- The drop discarded the record of which stamps are this database's.
    PERFORM coldfront._accept_catalog(v_ref);
    -- The new token keeps a copy of the database, which still lists the table as dropped, from removing it.
    PERFORM coldfront._note_token(v_ref), coldfront._give_token(v_ref);
    PERFORM coldfront._take_files_back(v_ref, v_kept.dropped_by);
END
$$;
COMMENT ON FUNCTION coldfront.undrop_table IS 'Restores a dropped Iceberg table with its rows and its definition';
