-- Binds each lifecycle to the table for which it was stored.
--
-- A lifecycle deletes rows, so it must not pass to another table that gets the same name. Dumps and programs identify
-- it by name, and a trigger records the OID that the name had at that time. Drops and renames take the lifecycle along
-- (extension/src/ddl/drops/dropped_names.rs and extension/src/ddl/alter_table/rename.rs). One that has lost its table
-- nevertheless is called stray, and applies to nothing. Steps must therefore find their lifecycle with _lifecycle() or
-- _lifecycle_of().

-- Whether a relation has a name now, whatever the transaction's snapshot shows.
CREATE OR REPLACE FUNCTION coldfront._has_name(p_relation oid, p_schema name, p_table name) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT (object_names = ARRAY[p_schema, p_table]::text[] COLLATE "default") IS TRUE
      FROM pg_identify_object_as_address('pg_class'::regclass, p_relation, 0);
$$;

-- Returns the table to which the lifecycle with a name applies, or NULL. A restore that disables triggers records no
-- table. It restores the registry too, which does not let a name pass to another table.
CREATE OR REPLACE FUNCTION coldfront._lifecycle_table(p_schema name, p_table name) RETURNS regclass
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table regclass;
BEGIN
    SELECT relation INTO v_table FROM coldfront.lifecycle_table WHERE (schema_name, table_name) = (p_schema, p_table);
    IF NOT FOUND THEN
        v_table := (SELECT coldfront._view_of(v) FROM coldfront.tiered_views AS v
                     WHERE (schema_name, table_name) = (p_schema, p_table));
    END IF;
    RETURN CASE WHEN coldfront._has_name(v_table, p_schema, p_table) THEN v_table END;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._is_stray_lifecycle(p_schema name, p_table name) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM coldfront.partition_config WHERE (schema_name, table_name) = (p_schema, p_table))
       AND coldfront._lifecycle_table(p_schema, p_table) IS NULL;
$$;

CREATE OR REPLACE FUNCTION coldfront._describe_stray_lifecycle(p_schema name, p_table name, OUT problem text,
                                                               OUT hint text)
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('the lifecycle of %I.%I is not applied, because it was stored for another table of that name',
                  p_schema, p_table),
           'If the present table should have one, call coldfront.tier_table(), or remove the lifecycle and '
           'register the table again';
$$;

CREATE OR REPLACE FUNCTION coldfront._refuse_stray_lifecycle(p_schema name, p_table name) RETURNS void
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_report record;
BEGIN
    IF coldfront._is_stray_lifecycle(p_schema, p_table) THEN
        v_report := coldfront._describe_stray_lifecycle(p_schema, p_table);
        RAISE EXCEPTION 'coldfront: %', v_report.problem USING ERRCODE = 'XX001', HINT = v_report.hint || '.';
    END IF;
END
$$;

-- Returns the lifecycle with a name, or raises an error. It locks the table, which therefore keeps that name until the
-- end of the transaction. _work_on() does the same for the name of the schema. A caller that will wait for an exclusive
-- lock on the table passes false for p_locks until it has that lock, so that it cannot deadlock with a migration.
CREATE OR REPLACE FUNCTION coldfront._lifecycle(p_schema name, p_table name, p_locks boolean DEFAULT true)
    RETURNS coldfront.partition_config
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table  regclass := coldfront._lifecycle_table(p_schema, p_table);
    v_config coldfront.partition_config;
BEGIN
    PERFORM coldfront._share_relation(v_table) WHERE p_locks;
    PERFORM coldfront._hold_name(v_table), coldfront._refuse_stray_lifecycle(p_schema, p_table);
    SELECT * INTO v_config FROM coldfront._lifecycle_of(v_table) WHERE (schema_name, table_name) = (p_schema, p_table);
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: %.% has no lifecycle', quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = 'P0002', HINT = 'The table may have been renamed, dropped or untiered during the pass.';
    END IF;
    RETURN v_config;
END
$$;

-- Returns the lifecycle of a table, if it has one.
CREATE OR REPLACE FUNCTION coldfront._lifecycle_of(p_table regclass) RETURNS SETOF coldfront.partition_config
    LANGUAGE sql STABLE ROWS 1 SET search_path = pg_catalog, pg_temp AS $$
    SELECT p.*
      FROM pg_class AS c
      JOIN pg_namespace AS n ON n.oid = c.relnamespace
      JOIN coldfront.partition_config AS p ON (p.schema_name, p.table_name) = (n.nspname, c.relname)
     WHERE c.oid = p_table AND coldfront._lifecycle_table(n.nspname, c.relname) = p_table;
$$;

-- SECURITY DEFINER lets this write the bindings. It runs no code that a user defined.
CREATE OR REPLACE FUNCTION coldfront._bind_lifecycle() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table     regclass;
    v_untiering bigint;
BEGIN
    IF (OLD.schema_name, OLD.table_name) = (NEW.schema_name, NEW.table_name) THEN
        RETURN NEW;
    END IF;
    DELETE FROM coldfront.lifecycle_table WHERE (schema_name, table_name) = (OLD.schema_name, OLD.table_name)
    RETURNING relation, untiering INTO v_table, v_untiering;
    IF TG_OP = 'DELETE' THEN
        RETURN OLD;
    END IF;
    -- After a rename, the lifecycle keeps its table. If that still has the former name, the caller wants another one.
    IF TG_OP = 'INSERT' OR coldfront._has_name(v_table, OLD.schema_name, OLD.table_name) THEN
        v_table := to_regclass(format('%I.%I', NEW.schema_name, NEW.table_name));
        v_untiering := NULL;
    ELSIF NOT FOUND THEN
        RETURN NEW;
    END IF;
    -- ON CONFLICT must not carry the settings of a stray lifecycle over.
    IF coldfront._is_stray_lifecycle(NEW.schema_name, NEW.table_name) THEN
        DELETE FROM coldfront.partition_config WHERE (schema_name, table_name) = (NEW.schema_name, NEW.table_name);
    END IF;
    INSERT INTO coldfront.lifecycle_table
    SELECT NEW.schema_name, NEW.table_name, v_table, v_untiering
     WHERE NOT EXISTS (SELECT FROM coldfront.lifecycle_table
                        WHERE (schema_name, table_name, relation) = (NEW.schema_name, NEW.table_name, v_table))
        ON CONFLICT (schema_name, table_name) DO UPDATE SET relation = excluded.relation, untiering = NULL;
    RETURN NEW;
END
$$;
-- Triggers fire in the order of their names, so the checks already see the binding. A restore may run with
-- session_replication_role = replica.
CREATE OR REPLACE TRIGGER bind_table BEFORE INSERT OR DELETE OR UPDATE OF schema_name, table_name
    ON coldfront.partition_config FOR EACH ROW EXECUTE FUNCTION coldfront._bind_lifecycle();
ALTER TABLE coldfront.partition_config ENABLE ALWAYS TRIGGER bind_table;
