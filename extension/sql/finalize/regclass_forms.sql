-- The routines that take a schema and a name also take a regclass. These forms run as their caller and only pass the
-- call on, so they allow nothing that the others do not.
--
-- Where both forms accept the same number of arguments, PostgreSQL resolves an untyped literal as text. A call such as
-- take_over('app', 'orders') therefore keeps its meaning, and the regclass form needs a cast or a named argument.

-- NULL must be an error, because some of the routines would take it for all tables.
CREATE OR REPLACE FUNCTION coldfront._names_of(p_relation regclass, OUT schema_name text, OUT table_name text)
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    SELECT n.nspname, c.relname INTO schema_name, table_name
      FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace
     WHERE c.oid = p_relation;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: relation % does not exist', coalesce(p_relation::text, 'NULL')
            USING ERRCODE = '42P01';
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront.drop_iceberg_table(p_relation regclass, p_purge boolean) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront.drop_iceberg_table(schema_name, table_name, p_purge) FROM coldfront._names_of(p_relation);
$$;

CREATE OR REPLACE FUNCTION coldfront.release_iceberg_table(p_relation regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront.release_iceberg_table(schema_name, table_name) FROM coldfront._names_of(p_relation);
$$;

CREATE OR REPLACE FUNCTION coldfront.set_write_path(p_relation regclass, p_path text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront.set_write_path(schema_name, table_name, p_path) FROM coldfront._names_of(p_relation);
$$;

CREATE OR REPLACE FUNCTION coldfront.make_independent(p_relation regclass) RETURNS integer
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront.make_independent(schema_name, table_name) FROM coldfront._names_of(p_relation);
$$;

CREATE OR REPLACE FUNCTION coldfront.take_over(p_relation regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront.take_over(schema_name, table_name) FROM coldfront._names_of(p_relation);
$$;

CREATE OR REPLACE FUNCTION coldfront.take_over(p_relation regclass, p_keep text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront.take_over(schema_name, table_name, p_keep) FROM coldfront._names_of(p_relation);
$$;

CREATE OR REPLACE FUNCTION coldfront.salvage_table(p_relation regclass) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront.salvage_table(schema_name, table_name) FROM coldfront._names_of(p_relation);
$$;

CREATE OR REPLACE FUNCTION coldfront.vector_indexes(p_relation regclass)
    RETURNS TABLE (schema_name name, table_name name, column_name name, generation integer, nlist integer,
                   nprobe integer, clusters integer, prunes boolean, rows_total bigint, rows_unassigned bigint,
                   clusters_occupied integer, probe_fraction float8, advice text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT i.* FROM coldfront._names_of(p_relation) AS n, coldfront.vector_indexes(n.schema_name, n.table_name) AS i;
$$;

CREATE OR REPLACE PROCEDURE coldfront.vector_status(p_relation regclass)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_names record := coldfront._names_of(p_relation);
BEGIN
    CALL coldfront.vector_status(v_names.schema_name, v_names.table_name);
END
$$;

CREATE OR REPLACE PROCEDURE coldfront.vector_train(p_relation regclass, p_column text, p_nlist integer DEFAULT NULL,
                                                   p_sample integer DEFAULT 20000, p_iterations integer DEFAULT 8)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_names record := coldfront._names_of(p_relation);
BEGIN
    CALL coldfront.vector_train(v_names.schema_name, v_names.table_name, p_column, p_nlist, p_sample, p_iterations);
END
$$;

CREATE OR REPLACE PROCEDURE coldfront.vector_untrain(p_relation regclass, p_column text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_names record := coldfront._names_of(p_relation);
BEGIN
    CALL coldfront.vector_untrain(v_names.schema_name, v_names.table_name, p_column);
END
$$;
