-- Vector indexes. The index itself is part of the Iceberg table. PostgreSQL records only how to train and search it.

-- Returns the registry entry of a table, or raises an error unless the table has this vector column.
CREATE OR REPLACE FUNCTION coldfront._vector_table(p_schema text, p_table text, p_column text)
    RETURNS coldfront.tiered_views
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
    v_name  text := concat(quote_ident(p_schema), '.', quote_ident(p_table));
    v_type  text;
BEGIN
    SELECT * INTO v_entry FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: % is not a tiered or Iceberg table', v_name
            USING ERRCODE = '42P01',
                  HINT = 'Cold tables are listed in coldfront.tiered_views. '
                         'A tiered table appears there after its first archive pass.';
    END IF;
    SELECT type INTO v_type FROM coldfront._columns(coldfront._foreign_table(v_entry.foreign_table))
     WHERE name = p_column;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: column "%" of % does not exist', p_column, v_name USING ERRCODE = '42703';
    ELSIF coldfront._iceberg_storage_type(v_type) <> 'FLOAT[]' THEN
        RAISE EXCEPTION 'coldfront: column "%" of % has type %, which is not a vector', p_column, v_name, v_type
            USING ERRCODE = '42804', HINT = 'A vector index needs the type vector, halfvec or real[].';
    END IF;
    RETURN v_entry;
END
$$;

-- A dump is restored without the check, because its tables may be loaded in any order.
CREATE OR REPLACE FUNCTION coldfront._check_vector_config() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._vector_table(NEW.schema_name, NEW.table_name, NEW.column_name);
    RETURN NEW;
END
$$;
CREATE OR REPLACE TRIGGER check_vector_config BEFORE INSERT ON coldfront.vector_config FOR EACH ROW
    WHEN (pg_catalog.current_setting('check_function_bodies') = 'on'
          OR pg_catalog.current_setting('search_path') NOT IN ('', '""'))
    EXECUTE FUNCTION coldfront._check_vector_config();

-- Touches the registry row, so that a mesh receives the configuration at COMMIT.
CREATE OR REPLACE FUNCTION coldfront._on_vector_config() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM pg_publication WHERE pubname = 'coldfront_news') THEN
        UPDATE coldfront.tiered_views SET iceberg_table = iceberg_table
         WHERE (schema_name, table_name) IN ((OLD.schema_name, OLD.table_name), (NEW.schema_name, NEW.table_name));
    END IF;
    RETURN NULL;
END
$$;
CREATE OR REPLACE TRIGGER publish_vector_config AFTER INSERT OR UPDATE OR DELETE ON coldfront.vector_config FOR EACH ROW
    EXECUTE FUNCTION coldfront._on_vector_config();

-- Returns the vector columns and their configuration for the definition of a relation, or NULL if it has neither.
CREATE OR REPLACE FUNCTION coldfront._describe_vectors(p_entry coldfront.tiered_views) RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object('columns', p_entry.vec_columns,
                              'config', coalesce(jsonb_agg(to_jsonb(c) - '{schema_name,table_name}'::text[]
                                                           ORDER BY c.column_name), '[]'))
      FROM coldfront.vector_config AS c
     WHERE (c.schema_name, c.table_name) = (p_entry.schema_name, p_entry.table_name)
    HAVING count(*) > 0 OR p_entry.vec_columns <> '{}';
$$;

CREATE OR REPLACE FUNCTION coldfront._apply_vectors(p_schema name, p_table name, p_described jsonb) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.tiered_views SET vec_columns = d.columns
      FROM (SELECT ARRAY(SELECT jsonb_array_elements_text(p_described -> 'columns'))) AS d (columns)
     WHERE (schema_name, table_name) = (p_schema, p_table) AND vec_columns <> d.columns;
    DELETE FROM coldfront.vector_config WHERE (schema_name, table_name) = (p_schema, p_table);
    INSERT INTO coldfront.vector_config
    SELECT r.*
      FROM jsonb_array_elements(p_described -> 'config') AS c,
           jsonb_populate_record(NULL::coldfront.vector_config,
                                 c || jsonb_build_object('schema_name', p_schema, 'table_name', p_table)) AS r;
$$;

-- p_detail is a Detail of common/core/src/vector.rs.
CREATE OR REPLACE FUNCTION coldfront._vector_index(p_ref text, p_column text, p_detail jsonb) RETURNS jsonb
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_vector_index_wrapper';

CREATE OR REPLACE VIEW coldfront.vector_centroids AS
    SELECT c.schema_name, c.table_name, c.column_name, (i ->> 'generation')::integer AS generation,
           (i ->> 'first_id')::integer + e.number::integer - 1 AS centroid_id, NULL::integer AS parent_id,
           coldfront.to_vector(e.centroid) AS centroid
      FROM coldfront.vector_config AS c
      JOIN coldfront.tiered_views AS t USING (schema_name, table_name),
           coldfront._vector_index(t.iceberg_table, c.column_name, '"centroids"') AS i,
           pg_catalog.jsonb_array_elements_text(i -> 'centroids') WITH ORDINALITY AS e (centroid, number);
COMMENT ON VIEW coldfront.vector_centroids IS 'The centroids of the vector indexes, which are read from the lake';
GRANT SELECT ON coldfront.vector_centroids TO coldfront_admin;

-- Takes the locks of a change to an index. Readers continue, and so do inserts on the write path wal.
CREATE OR REPLACE FUNCTION coldfront._lock_vector_index(p_schema text, p_table text, p_column text)
    RETURNS coldfront.tiered_views
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
BEGIN
    PERFORM coldfront._reject_on_standby();
    v_entry := coldfront._vector_table(p_schema, p_table, p_column);
    IF NOT pg_has_role((SELECT relowner FROM pg_class WHERE oid = coldfront._view_of(v_entry)), 'USAGE') THEN
        RAISE EXCEPTION 'coldfront: must be owner of %', coldfront._view_of(v_entry) USING ERRCODE = '42501';
    END IF;
    PERFORM coldfront._refuse_adopted(v_entry);
    PERFORM coldfront._require_read_committed(format('change a vector index of %s', coldfront._view_of(v_entry)));
    PERFORM coldfront._share_relation(coldfront._view_of(v_entry));
    -- Undrained changes name rows by their positions, so they must reach the lake before the rows move.
    PERFORM coldfront._lock_changes(v_entry.iceberg_table, coldfront._wal_table(v_entry.iceberg_table));
    PERFORM coldfront._claim_iceberg_lock(v_entry.iceberg_table);
    RETURN coldfront._vector_table(p_schema, p_table, p_column);
END
$$;

CREATE OR REPLACE PROCEDURE coldfront.vector_train(p_schema text, p_table text, p_column text,
                                                   p_nlist integer DEFAULT NULL,
                                                   p_sample integer DEFAULT 20000, p_iterations integer DEFAULT 8)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views := coldfront._lock_vector_index(p_schema, p_table, p_column);
    v_view  regclass := coldfront._view_of(v_entry);
    v_nlist integer;
    v_index jsonb;
BEGIN
    SELECT coalesce(p_nlist, nlist) INTO v_nlist FROM coldfront.vector_config
     WHERE (schema_name, table_name, column_name) = (p_schema, p_table, p_column) FOR UPDATE;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: column "%" of % has no row in coldfront.vector_config', p_column, v_view
            USING ERRCODE = '55000',
                  HINT = format('Run INSERT INTO coldfront.vector_config VALUES (%L, %L, %L, nlist, nprobe).',
                                p_schema, p_table, p_column);
    ELSIF (v_nlist BETWEEN 1 AND 65536 AND p_sample >= v_nlist AND p_iterations BETWEEN 0 AND 1000) IS NOT TRUE THEN
        RAISE EXCEPTION 'coldfront: invalid arguments for training column "%" of %', p_column, v_view
            USING ERRCODE = '22023',
                  HINT = format('The number of clusters (%s) must be between 1 and 65536, '
                                'p_sample must be at least that number, and p_iterations must be between 0 and 1000.',
                                v_nlist);
    ELSIF EXISTS (SELECT FROM coldfront._columns(v_view) WHERE lower(name) = lower('_cf_vec_list_' || p_column)) THEN
        RAISE EXCEPTION 'coldfront: % has a column with the name that the clusters of "%" need', v_view, p_column
            USING ERRCODE = '42701',
                  HINT = format('Rename column "_cf_vec_list_%s". '
                                'If it holds the clusters of an adopted table, release the table and adopt it again.',
                                p_column);
    END IF;
    PERFORM coldfront._prepare_rollback(v_entry.iceberg_table);
    PERFORM coldfront._write_lake_table(v_entry.iceberg_table, jsonb_build_array(jsonb_build_object('train_vectors',
        jsonb_build_object('column', p_column, 'clusters', v_nlist, 'sample', p_sample, 'iterations', p_iterations))));
    v_index := coldfront._vector_index(v_entry.iceberg_table, p_column, '"nothing"');
    UPDATE coldfront.vector_config
       SET nlist = v_nlist, nprobe = least(nprobe, v_nlist), generation = v_index['generation']::integer
     WHERE (schema_name, table_name, column_name) = (p_schema, p_table, p_column);
    UPDATE coldfront.tiered_views
       SET vec_columns = ARRAY(SELECT name::text FROM coldfront._columns(v_view)
                                WHERE name::text = ANY (vec_columns || p_column)
                                ORDER BY "position")
     WHERE iceberg_table = v_entry.iceberg_table AND p_column <> ALL (vec_columns);
    RAISE NOTICE 'coldfront: trained % clusters for column "%" of %', v_index['clusters'], p_column, v_view;
    IF NOT v_index['orders_files']::boolean THEN
        RAISE WARNING 'coldfront: searches of column "%" of % still read all rows', p_column, v_view
            USING HINT = 'Files are sorted by the first column that has an index. '
                         'Call coldfront.vector_untrain() for the others, and train this one again.';
    END IF;
END
$$;
COMMENT ON PROCEDURE coldfront.vector_train(text, text, text, integer, integer, integer) IS
    'Trains the index of a column on "p_sample" vectors, and rewrites the cold rows. "p_nlist", at most 65,536, '
    'replaces the configured number of clusters. It raises 55000 ("object_not_in_prerequisite_state") if the column '
    'has no configuration, no usable vector, or vectors of different dimensions, or if the table does not have '
    'format version 2';

-- Removes the index and the cluster column of a column, if it has them.
CREATE OR REPLACE FUNCTION coldfront._drop_vector_index(p_ref text, p_column text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UPDATE coldfront.tiered_views SET vec_columns = array_remove(vec_columns, p_column)
     WHERE iceberg_table = p_ref AND p_column = ANY (vec_columns);
    IF FOUND THEN
        PERFORM coldfront._write_lake_table(p_ref,
                                            jsonb_build_array(jsonb_build_object('drop_vector_index', p_column)));
    END IF;
END
$$;

CREATE OR REPLACE PROCEDURE coldfront.vector_untrain(p_schema text, p_table text, p_column text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._drop_vector_index((coldfront._lock_vector_index(p_schema, p_table, p_column)).iceberg_table,
                                         p_column);
    UPDATE coldfront.vector_config SET generation = 0
     WHERE (schema_name, table_name, column_name) = (p_schema, p_table, p_column);
END
$$;
COMMENT ON PROCEDURE coldfront.vector_untrain(text, text, text) IS
    'Removes the vector index of a column and its cluster column, and keeps the configuration';

-- Follows the rename of a column, or its removal if p_new is NULL. It must be called before the Iceberg column changes.
CREATE OR REPLACE FUNCTION coldfront._follow_vector_column(p_ref text, p_old text, p_new text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views := (SELECT t FROM coldfront.tiered_views AS t WHERE iceberg_table = p_ref);
BEGIN
    IF p_new IS NULL THEN
        PERFORM coldfront._drop_vector_index(p_ref, p_old);
        DELETE FROM coldfront.vector_config
         WHERE (schema_name, table_name, column_name) = (v_entry.schema_name, v_entry.table_name, p_old);
        RETURN;
    END IF;
    IF p_old = ANY (v_entry.vec_columns) THEN
        IF coldfront._describe_lake_table(p_ref) -> 'columns'
           @> jsonb_build_array(jsonb_build_object('name', '_cf_vec_list_' || p_old)) THEN
            PERFORM coldfront._rename_lake_column(p_ref, '_cf_vec_list_' || p_old, '_cf_vec_list_' || p_new);
        END IF;
        UPDATE coldfront.tiered_views SET vec_columns = array_replace(vec_columns, p_old, p_new)
         WHERE iceberg_table = p_ref;
    END IF;
    UPDATE coldfront.vector_config SET column_name = p_new
     WHERE (schema_name, table_name, column_name) = (v_entry.schema_name, v_entry.table_name, p_old);
END
$$;

CREATE OR REPLACE FUNCTION coldfront.vector_indexes(p_schema text DEFAULT NULL, p_table text DEFAULT NULL)
    RETURNS TABLE (schema_name name, table_name name, column_name name, generation integer, nlist integer,
                   nprobe integer, clusters integer, prunes boolean, rows_total bigint, rows_unassigned bigint,
                   clusters_occupied integer, probe_fraction double precision, advice text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT c.schema_name, c.table_name, c.column_name, c.generation, c.nlist, c.nprobe, i.clusters, p.prunes,
           i.rows_total, i.rows_unassigned, i.clusters_occupied, CASE WHEN p.prunes THEN i.probe_fraction ELSE 1 END,
           CASE WHEN i.generation = 0 OR c.generation = 0
                    THEN 'Searches are exact. Call coldfront.vector_train() to make them approximate.'
                WHEN i.clusters IS NULL THEN 'The file of centroids is missing or damaged, so searches are exact. '
                                             'Call coldfront.vector_train().'
                WHEN NOT p.prunes THEN 'Files are sorted by the index of an earlier column, so searches read all rows.'
                WHEN i.rows_unassigned > i.rows_total / 20
                    THEN 'Every search reads the unassigned rows. Call coldfront.vector_train() to assign them.'
                WHEN i.probe_fraction > 0.01 + 3.0 * c.nprobe / i.clusters
                    THEN 'Searches read more than their clusters, which are small, unequal or spread over many files. '
                         'Call coldfront.vector_train(), perhaps with another number of clusters.' END
      FROM coldfront.vector_config AS c
      JOIN coldfront.tiered_views AS t USING (schema_name, table_name),
           jsonb_to_record(coldfront._vector_index(t.iceberg_table, c.column_name,
                                                   jsonb_build_object('rows', c.nprobe)))
           AS i (generation integer, clusters integer, orders_files boolean, rows_total bigint, rows_unassigned bigint,
                 clusters_occupied integer, probe_fraction double precision),
           LATERAL (SELECT i.orders_files AND c.generation > 0) AS p (prunes)
     WHERE c.schema_name = coalesce(p_schema, c.schema_name) AND c.table_name = coalesce(p_table, c.table_name)
     ORDER BY 1, 2, 3;
$$;
COMMENT ON FUNCTION coldfront.vector_indexes(text, text) IS
    'Reports how well the index of each configured column narrows a search. It reads all vectors';

CREATE OR REPLACE PROCEDURE coldfront.vector_status(p_schema text DEFAULT NULL, p_table text DEFAULT NULL)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
BEGIN
    PERFORM coldfront._ddl(NULL, 'DROP TABLE IF EXISTS pg_temp.cf_vector_status');
    CREATE TEMPORARY TABLE cf_vector_status USING heap AS SELECT * FROM coldfront.vector_indexes(p_schema, p_table);
END
$$;
COMMENT ON PROCEDURE coldfront.vector_status(text, text) IS
    'Stores the result of coldfront.vector_indexes() in the temporary table "cf_vector_status"';
