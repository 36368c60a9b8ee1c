-- Publications of logical replication. See docs/internals/logical-decoding.md.

-- Takes the place of pg_get_publication_tables(), and omits the extension's tables from publications of all tables.
CREATE OR REPLACE FUNCTION coldfront._publication_tables(VARIADIC p_names text[])
    RETURNS TABLE (pubid oid, relid oid, attrs int2vector, qual pg_node_tree)
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', 'coldfront_publication_tables';

-- Returns the publications that name one of some relations, its schema or all tables. pg_get_publication_tables() would
-- lock each table of a publication, and so wait for the owners of unrelated ones.
CREATE OR REPLACE FUNCTION coldfront._publications_naming(p_relations oid[]) RETURNS SETOF oid
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT DISTINCT p.oid
      FROM pg_class AS c,
           LATERAL (SELECT oid FROM pg_publication WHERE puballtables
                    UNION ALL SELECT prpubid FROM pg_publication_rel WHERE prrelid = c.oid
                    UNION ALL SELECT pnpubid FROM pg_publication_namespace WHERE pnnspid = c.relnamespace) AS p
     WHERE c.oid = ANY (p_relations) AND c.relkind IN ('r', 'p') AND c.relpersistence = 'p'
       -- The stored table of a rollup is sent only if a publication has its name.
       AND (SELECT NOT bool_or(relid IN (SELECT stored_table FROM coldfront.rollup_view))
                   OR bool_or(relid IN (SELECT prrelid FROM pg_publication_rel))
              FROM (SELECT c.oid UNION SELECT relid::oid FROM pg_partition_ancestors(c.oid)) AS a (relid));
$$;

-- Lists the publications that send the rows of a table, under any name.
CREATE OR REPLACE FUNCTION coldfront._publications_of(p_table regclass) RETURNS SETOF oid
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._publications_naming(
               p_table::oid || ARRAY(SELECT relid::oid FROM pg_partition_ancestors(p_table)));
$$;

-- Lists the publications that send the rows of a table under the names of its partitions, and how to change that. A
-- subscriber skips the changes under a name that it does not know yet, so beside a slot, the steps are only described.
CREATE OR REPLACE FUNCTION coldfront._partition_publications(p_table regclass)
    RETURNS TABLE (publication name, remedy text)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT p.pubname,
           CASE WHEN EXISTS (SELECT FROM pg_replication_slots
                              WHERE (database = current_database() AND plugin = 'pgoutput')
                                 OR (slot_type = 'physical' AND catalog_xmin IS NOT NULL))
                THEN '-- Stop the writes to all its partitioned tables, or subscribers will skip them. When those have '
                     'caught up, run ' || translate(replace(commands, '-- ', ''), E'\n\r', '  ')
                     || ' Then run ALTER SUBSCRIPTION <name> REFRESH PUBLICATION WITH (copy_data = false); on each '
                        'subscriber, and resume the writes.'
                ELSE commands END
      FROM pg_publication AS p, concat_ws(E'\n',
               -- The owner of one partition must not get the rows of the others published.
               (SELECT CASE WHEN pg_has_role(p.pubowner, c.relowner, 'USAGE')
                            THEN format('ALTER PUBLICATION %I ADD TABLE %s;', p.pubname, p_table)
                            ELSE '-- Only the owner of the table may add it, so remove its partitions instead.' END
                  FROM pg_class AS c
                 WHERE c.oid = p_table AND NOT p.puballtables
                   AND NOT EXISTS (SELECT FROM pg_publication_rel WHERE (prpubid, prrelid) = (p.oid, c.oid))
                   AND NOT EXISTS (SELECT FROM pg_publication_namespace
                                    WHERE (pnpubid, pnnspid) = (p.oid, c.relnamespace))),
               format('ALTER PUBLICATION %I SET (publish_via_partition_root = true);', p.pubname)) AS commands
     WHERE pg_partition_root(p_table) = p_table AND EXISTS (SELECT FROM pg_inherits WHERE inhparent = p_table)
       AND p.oid IN (SELECT coldfront._publications_naming(coldfront._relation_tree(p_table)))
       AND NOT (p.pubviaroot AND p.oid IN (SELECT coldfront._publications_of(p_table)));
$$;

-- Lists the publications of the partitions of tables that are tiered by partitions. An archived row has left its
-- partition, so its changes are sent under another name or not at all. A NULL matches everything.
CREATE OR REPLACE FUNCTION coldfront._split_publications(p_publication name, p_table regclass)
    RETURNS TABLE (problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    -- A table gets its tiers at the first pass, and keeps them if its lifecycle is removed.
    WITH listed AS (
        SELECT schema_name, table_name FROM coldfront.tiered_views WHERE hot_table IS NOT NULL
        UNION SELECT schema_name, table_name FROM coldfront.partition_config
               WHERE hot_period IS NOT NULL AND time_column IS NULL),
    -- to_regclass() would need privileges on the schemas of other users.
    wanted AS (
        SELECT c.oid::regclass AS relation FROM listed JOIN pg_namespace AS n ON n.nspname = schema_name
          JOIN pg_class AS c ON (c.relnamespace, c.relname) = (n.oid, table_name) WHERE (c.oid <> p_table) IS NOT TRUE)
    SELECT format('publication %I sends the rows of the tiered table %s under the names of its partitions, so a change '
                  'of an archived row stops or misses its subscribers', p.publication, relation), p.remedy
      FROM wanted, coldfront._partition_publications(relation) AS p
     WHERE (p.publication <> p_publication) IS NOT TRUE;
$$;

-- Runs after a statement on a publication, and refuses a fault that is not among those that it had before. If p_known
-- is NULL, it only warns.
CREATE OR REPLACE FUNCTION coldfront._check_publication(p_publication name, p_known text[]) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v record;
BEGIN
    FOR v IN SELECT * FROM coldfront._split_publications(p_publication, NULL) LOOP
        IF v.problem <> ALL (p_known) THEN
            RAISE EXCEPTION 'coldfront: %', v.problem
                USING ERRCODE = '0A000', HINT = 'Publish the whole table, with publish_via_partition_root = true.';
        END IF;
        RAISE WARNING 'coldfront: %', v.problem USING HINT = v.remedy;
    END LOOP;
END
$$;

-- Lists the publications that would break if the partitions of a table were archived whole.
CREATE OR REPLACE FUNCTION coldfront._publication_obstacles(p_table regclass) RETURNS SETOF coldfront._obstacle
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT '0A000', format('publication %I sends rows under the names of the partitions', publication),
           'To archive whole partitions, publish the table with publish_via_partition_root.'
      FROM coldfront._partition_publications(p_table);
$$;

-- Names the publications and slots that expect the changes of a table's cold rows, or returns NULL.
CREATE OR REPLACE FUNCTION coldfront._consumers(p_entry coldfront.tiered_views) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT string_agg(c.name, ', ' ORDER BY c.name)
      FROM coldfront._table(p_entry) AS t,
           LATERAL (SELECT format('publication %I', p.pubname) FROM pg_publication AS p
                     WHERE (p.pubinsert OR p.pubupdate OR p.pubdelete)
                       AND p.oid IN (SELECT coldfront._publications_of(t.real_table))
                    UNION ALL
                    -- Plugins other than pgoutput get all tables.
                    SELECT format('replication slot %I', slot_name) FROM pg_replication_slots
                     WHERE database = current_database() AND plugin <> 'pgoutput' AND wal_status IS DISTINCT FROM 'lost'
                    UNION ALL
                    SELECT format('the logical slots of the standby that uses slot %I', slot_name)
                      FROM pg_replication_slots WHERE slot_type = 'physical' AND catalog_xmin IS NOT NULL) AS c (name)
     WHERE t.real_table IS NOT NULL AND current_setting('wal_level') = 'logical';
$$;

CREATE OR REPLACE FUNCTION coldfront._log_bypass(p_relation text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_log_bypass_wrapper';

-- Whether a commit to the embedded catalog may change rows. It does not if it adds only compactions to the main branch.
CREATE OR REPLACE FUNCTION coldfront._changes_rows(p_before text, p_after text) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_base     text := coldfront._upkeep(jsonb_build_object('task', 'read_metadata', 'metadata', p_before))
                       ->> 'current-snapshot-id';
    v_next     jsonb := coldfront._upkeep(jsonb_build_object('task', 'read_metadata', 'metadata', p_after));
    v_id       text := v_next ->> 'current-snapshot-id';
    v_snapshot jsonb;
BEGIN
    FOR v_step IN 0 .. coalesce(jsonb_array_length(v_next -> 'snapshots'), 0) LOOP
        IF coalesce(v_id, '-1') = coalesce(v_base, '-1') THEN
            RETURN false;
        END IF;
        v_snapshot := s FROM jsonb_array_elements(v_next -> 'snapshots') AS s WHERE s ->> 'snapshot-id' = v_id;
        EXIT WHEN v_snapshot #>> '{summary,operation}' IS DISTINCT FROM 'replace';
        v_id := v_snapshot ->> 'parent-snapshot-id';
    END LOOP;
    RETURN true;
END
$$;

-- The rows that another program changes are not in the WAL.
CREATE OR REPLACE FUNCTION coldfront._protect_subscribers() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry     coldfront.tiered_views;
    v_consumers text;
BEGIN
    IF current_setting('wal_level') <> 'logical' OR coldfront._is_publishing() OR OLD.catalog_name <> 'ice'
       OR coldfront._own_program() IS NOT NULL OR NOT coldfront._lake_is_embedded() THEN
        RETURN NEW;
    END IF;
    SELECT * INTO v_entry FROM coldfront.tiered_views AS v
     WHERE iceberg_table = coldfront._table_ref(OLD.table_namespace, OLD.table_name)
       AND (coldfront._table(v)).real_table IS NOT NULL;
    IF NOT FOUND THEN
        RETURN NEW;
    ELSIF coldfront._changes_rows(OLD.metadata_location, NEW.metadata_location) THEN
        -- The lock on this row has given the transaction an ID, so a new slot waits for it.
        v_consumers := coldfront._consumers(v_entry);
        IF v_consumers IS NOT NULL THEN
            RAISE EXCEPTION 'coldfront: other programs cannot change rows of %.%, because % would miss that',
                quote_ident(v_entry.schema_name), quote_ident(v_entry.table_name), v_consumers
                USING ERRCODE = '55000', HINT = 'Change the table with PostgreSQL''s own statements.';
        END IF;
        PERFORM coldfront._log_bypass(format('%I.%I', v_entry.schema_name, v_entry.table_name));
    END IF;
    RETURN NEW;
END
$$;
CREATE OR REPLACE TRIGGER protect_subscribers BEFORE UPDATE ON coldfront_catalog.iceberg_tables FOR EACH ROW
    WHEN (NEW.previous_metadata_location::text OPERATOR(pg_catalog.=) OLD.metadata_location::text)
    EXECUTE FUNCTION coldfront._protect_subscribers();
