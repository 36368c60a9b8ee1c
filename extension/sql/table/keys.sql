-- Validates the keys of real tables, whose indexes cover only the heap part. The queries that these functions return
-- evaluate the owner's expressions, so the caller runs them as the owner.

-- Returns each key column of an index: its text, and an expression that compares as the column does in the index.
CREATE OR REPLACE FUNCTION coldfront._key_columns(p_index pg_index) RETURNS TABLE (n integer, name text, item text)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._require_exact_text(p_index.indexprs, p_index.indrelid),
           coldfront._require_exact_text(p_index.indpred, p_index.indrelid);
    SELECT attnum, name,
           concat('(', coalesce(coldfront._expression_text(p_index.indexprs, p_index.indrelid, expression), name), ')',
                  -- An operator class can belong to another type, such as bpchar_ops for a varchar.
                  CASE WHEN t.typtype <> 'p' AND t.oid <> atttypid THEN '::' || format_type(t.oid, -1) END,
                  ' COLLATE ' || nullif(p_index.indcollation[attnum - 1], 0)::regcollation)
      FROM pg_attribute JOIN pg_opclass AS o ON o.oid = p_index.indclass[attnum - 1]
      JOIN pg_type AS t ON t.oid = opcintype, pg_get_indexdef(p_index.indexrelid, attnum, false) AS name,
           -- The position of the column among the index's expressions, if it is one.
           array_position(array_positions(ARRAY(SELECT unnest(p_index.indkey)), 0), attnum) AS expression
     WHERE attrelid = p_index.indexrelid AND attnum <= p_index.indnkeyatts;
$$;

-- Returns the text that applies an operator to two column references. The casts keep the name from resolving to a
-- closer overload, which any role that may create objects in the operator's schema could add.
CREATE OR REPLACE FUNCTION coldfront._operator_call(p_left text, p_operator oid, p_right text) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('%s%s OPERATOR(%s.%s) %s%s',
                  p_left, CASE WHEN l.typtype <> 'p' THEN '::' || format_type(l.oid, -1) END,
                  o.oprnamespace::regnamespace, o.oprname,
                  p_right, CASE WHEN r.typtype <> 'p' THEN '::' || format_type(r.oid, -1) END)
      FROM pg_operator AS o JOIN pg_type AS l ON l.oid = o.oprleft JOIN pg_type AS r ON r.oid = o.oprright
     WHERE o.oid = p_operator;
$$;

-- Returns the join condition of a foreign key, for the aliases p of the referenced table and c of the referencing one.
CREATE OR REPLACE FUNCTION coldfront._reference_condition(p_key pg_constraint) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT string_agg(coldfront._operator_call(format('p.%I', p.attname), u.operator, format('c.%I', c.attname)),
                      ' AND ')
      FROM unnest(p_key.confkey, p_key.conpfeqop, p_key.conkey) AS u (parent, operator, child)
      JOIN pg_attribute AS p ON (p.attrelid, p.attnum) = (p_key.confrelid, u.parent)
      JOIN pg_attribute AS c ON (c.attrelid, c.attnum) = (p_key.conrelid, u.child);
$$;

-- Returns the query that names one key that violates a unique index or an exclusion constraint or, with p_lists_rows,
-- the TIDs of all rows with such a key.
CREATE OR REPLACE FUNCTION coldfront._duplicates_query(p_index regclass, p_lists_rows boolean) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET extra_float_digits = 3 SET datestyle = 'ISO' AS $$
DECLARE
    v_index     pg_index := (SELECT i FROM pg_index AS i WHERE indexrelid = p_index);
    v_operators oid[] := (SELECT conexclop FROM pg_constraint WHERE conindid = p_index AND contype IN ('p', 'u', 'x'));
    v_key       record;
    v_rows      text;
BEGIN
    IF (v_index.indisunique OR v_index.indisexclusion) IS NOT TRUE THEN
        RETURN NULL;
    END IF;
    SELECT format('(%s)=', string_agg(name, ', ' ORDER BY n)) AS names, string_agg(item, ', ' ORDER BY n) AS items,
           string_agg('k' || n, ', ' ORDER BY n) AS aliases, string_agg('a.k' || n, ', ' ORDER BY n) AS own,
           -- Unlike IS NOT NULL, this does not look inside a composite value.
           coalesce(string_agg(format('(%s) IS DISTINCT FROM NULL', item), ' AND ')
                        FILTER (WHERE NOT v_index.indnullsnotdistinct), 'true') AS has_no_null,
           string_agg(coldfront._operator_call('a.k' || n, v_operators[n], 'b.k' || n), ' AND ') AS meet
      INTO v_key FROM coldfront._key_columns(v_index);
    -- The planner reorders the operands of WHERE, and could evaluate an expression for a row outside the index.
    v_rows := format('ONLY %s WHERE %s', v_index.indrelid::regclass, coalesce(
        'CASE WHEN ' || coldfront._expression_text(v_index.indpred, v_index.indrelid)
        || ' THEN ' || v_key.has_no_null || ' END',
        v_key.has_no_null));
    IF v_index.indisexclusion THEN
        RETURN format('(WITH k (n, %s) AS MATERIALIZED (SELECT %s, %s FROM %s) '
                      'SELECT %s FROM k AS a JOIN k AS b ON a.n <> b.n AND %s %s)',
                      v_key.aliases, CASE WHEN p_lists_rows THEN 'ctid' ELSE 'row_number() OVER ()' END, v_key.items,
                      v_rows, CASE WHEN p_lists_rows THEN 'a.n'
                                   ELSE format('%L || ROW(%s)::text', v_key.names, v_key.own) END,
                      v_key.meet, CASE WHEN NOT p_lists_rows THEN 'LIMIT 1' END);
    END IF;
    -- Under such a collation, the equality and the hash function of a type other than text may disagree with its order.
    IF NOT p_lists_rows AND EXISTS (SELECT FROM pg_collation WHERE NOT collisdeterministic)
       AND EXISTS (SELECT FROM unnest(v_index.indclass::oid[], v_index.indcollation::oid[]) AS k (class, coll)
                     JOIN pg_opclass AS o ON o.oid = class JOIN pg_type AS t ON t.oid = opcintype
                     LEFT JOIN pg_collation AS c ON c.oid = coll
                    WHERE t.oid NOT IN ('text'::regtype, 'bpchar'::regtype)
                      AND (NOT collisdeterministic OR t.typtype = 'p')) THEN
        RETURN format('SELECT %L || k::text FROM (SELECT k, lag(k) OVER (ORDER BY k) AS before '
                      'FROM (SELECT ROW(%s) FROM %s) AS r (k)) AS s WHERE before >= k LIMIT 1',
                      v_key.names, v_key.items, v_rows);
    END IF;
    -- GROUP BY would take a constant for the number of a column, so it gets aliases.
    RETURN format(CASE WHEN p_lists_rows
                       THEN 'SELECT unnest(array_agg(n)) FROM (SELECT ctid, %3$s FROM %4$s) AS k (n, %2$s) %5$s'
                       ELSE 'SELECT %L || ROW(%s)::text FROM (SELECT %s FROM %s) AS k (%2$s) %5$s LIMIT 1' END,
                  v_key.names, v_key.aliases, v_key.items, v_rows,
                  format('GROUP BY %s HAVING count(*) > 1', v_key.aliases));
END
$$;

-- Whether a change of type that keeps the stored values can make an index reject them. Distinct keys stay distinct
-- under a deterministic collation, but an operator, an expression or a predicate can have other results.
CREATE OR REPLACE FUNCTION coldfront._may_gain_duplicates(p_index regclass) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT indisexclusion OR indpred IS NOT NULL OR indexprs IS NOT NULL
           OR EXISTS (SELECT FROM pg_collation WHERE oid = ANY (indcollation) AND NOT collisdeterministic)
      FROM pg_index WHERE indexrelid = p_index;
$$;

-- Rejects an index that cannot be enforced on cold rows. For a unique index or an exclusion constraint, returns the
-- query that finds a violation.
CREATE OR REPLACE FUNCTION coldfront._check_index(p_index regclass) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_index   pg_index := (SELECT i FROM pg_index AS i WHERE indexrelid = p_index);
    v_has_row boolean := concat(v_index.indpred, v_index.indexprs) ~ ':varattno (0|-\d+) ';
    v_what    text;
BEGIN
    v_what := CASE
        WHEN v_index.indisexclusion
             AND coldfront._kind(coldfront._entry_of(v_index.indrelid)) IS DISTINCT FROM 'by_partitions'
            THEN 'an exclusion constraint'
        WHEN v_index.indisexclusion
            THEN CASE WHEN v_has_row THEN 'an exclusion constraint that refers to the whole row' END
        WHEN NOT v_index.indisunique THEN NULL
        WHEN v_has_row THEN 'a unique index that refers to the whole row'
        WHEN EXISTS (
            SELECT FROM pg_opclass AS o JOIN pg_am AS m ON m.oid = o.opcmethod
             WHERE o.oid = ANY (v_index.indclass) AND NOT (m.amname = 'btree' AND EXISTS (
                 SELECT FROM pg_amop AS own JOIN pg_amop AS usual USING (amopopr, amopstrategy, amopmethod)
                   JOIN pg_opclass AS d ON d.opcfamily = usual.amopfamily AND d.opcdefault
                  WHERE (own.amopfamily, own.amoplefttype, own.amoprighttype, amopstrategy)
                      = (o.opcfamily, o.opcintype, o.opcintype, 3))))
            THEN 'a unique index whose operator class has an equality of its own' END;
    IF v_what IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: table % cannot have % while it keeps rows in Iceberg',
            v_index.indrelid::regclass, v_what
            USING ERRCODE = '0A000',
                  HINT = CASE WHEN v_what = 'an exclusion constraint'
                              THEN 'Only a table that is tiered by partitions can have an exclusion constraint.'
                              ELSE 'A key can consist of any columns and of expressions on them.' END;
    END IF;
    RETURN CASE WHEN v_index.indisready THEN coldfront._duplicates_query(p_index, false) END;
END
$$;

-- Returns a valid index with the same entries as one that is being built concurrently.
CREATE OR REPLACE FUNCTION coldfront._replaced_index(p_index regclass) RETURNS oid
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT o.indexrelid
      FROM pg_index AS n JOIN pg_index AS o USING (indrelid, indisunique, indnullsnotdistinct)
      JOIN pg_class AS c ON c.oid = o.indexrelid
     WHERE n.indexrelid = p_index AND o.indisvalid
       AND (o.indkey::text, o.indclass, o.indcollation, pg_get_expr(o.indexprs, indrelid),
            pg_get_expr(o.indpred, indrelid))
           IS NOT DISTINCT FROM (n.indkey::text, n.indclass, n.indcollation, pg_get_expr(n.indexprs, indrelid),
                                 pg_get_expr(n.indpred, indrelid))
     -- REINDEX derives the name of the new index from that of the former one.
     ORDER BY (SELECT starts_with(relname, c.relname || '_ccnew') FROM pg_class WHERE oid = p_index) DESC LIMIT 1;
$$;

-- Returns that query for an index that is being built concurrently. People rebuild an index when they no longer trust
-- it, so only the archiver, which merely shrinks it, relies on the former index.
CREATE OR REPLACE FUNCTION coldfront._concurrent_duplicates_query(p_index regclass) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._duplicates_query(p_index, false)
     WHERE coldfront._own_program() IS DISTINCT FROM 'coldfront-archiver' OR coldfront._replaced_index(p_index) IS NULL;
$$;

-- Records that the keys of the cold rows, which were computed for an index's former file, stay valid for its new one.
CREATE OR REPLACE FUNCTION coldfront._keep_computed_keys(p_index oid, p_former_file oid, p_file oid) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO coldfront.index_origin AS o VALUES (p_index, p_file, p_former_file)
        ON CONFLICT (index) DO UPDATE
       SET file = p_file, origin = CASE o.file WHEN p_former_file THEN o.origin ELSE p_former_file END;
$$;

-- Lets an index that the archiver is rebuilding keep the computed keys of its cold rows.
CREATE OR REPLACE FUNCTION coldfront._continue_index(p_index regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    DELETE FROM coldfront.index_origin
     WHERE index IN (SELECT index FROM coldfront.index_origin
                      WHERE file IS DISTINCT FROM pg_relation_filenode(index) FOR UPDATE SKIP LOCKED);
    INSERT INTO coldfront.index_origin
    SELECT p_index, pg_relation_filenode(p_index),
           coalesce((SELECT origin FROM coldfront.index_origin WHERE (index, file) = (o, pg_relation_filenode(o))),
                    pg_relation_filenode(o))
      FROM coldfront._replaced_index(p_index) AS o
     WHERE o IS NOT NULL
        ON CONFLICT DO NOTHING;
$$;

-- A key that coldfront.unchecked_keys accepts is not enforced. It is kept as a CHECK constraint of the same name that
-- is always true, so that PostgreSQL renames, drops and dumps it with its columns.
CREATE OR REPLACE FUNCTION coldfront._key_to_check(p_key oid) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('ALTER TABLE %s DROP CONSTRAINT %2$I, ADD CONSTRAINT %2$I CHECK (true OR ROW(%L::text, %s) IS NULL)',
                  k.conrelid::regclass, k.conname, 'unchecked ' || split_part(pg_get_constraintdef(k.oid), ' (', 1),
                  (SELECT string_agg(quote_ident(a.attname), ', ' ORDER BY array_position(k.conkey, a.attnum))
                     FROM pg_attribute AS a WHERE a.attrelid = k.conrelid AND a.attnum = ANY (k.conkey)))
      FROM pg_constraint AS k WHERE k.oid = p_key;
$$;

-- The reverse of _key_to_check, for all keys of a table.
CREATE OR REPLACE FUNCTION coldfront._checks_to_keys(p_relation regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
DECLARE
    v_key record;
BEGIN
    FOR v_key IN
        SELECT k.conname, kind,
               (SELECT string_agg(quote_ident(a.attname), ', ' ORDER BY array_position(k.conkey, a.attnum))
                  FROM pg_attribute AS a
                 WHERE a.attrelid = k.conrelid AND a.attnum = ANY (k.conkey)) AS columns
          FROM pg_constraint AS k,
               substring(
                   pg_get_constraintdef(k.oid),
                   $re$^CHECK \(\(true OR \(ROW\('unchecked (PRIMARY KEY|UNIQUE|UNIQUE NULLS NOT DISTINCT)'$re$) AS kind
         WHERE k.conrelid = p_relation AND kind IS NOT NULL
    LOOP
        PERFORM coldfront._ddl(p_relation, format('ALTER TABLE %s DROP CONSTRAINT %I, ADD %s (%s)',
                                                  p_relation, v_key.conname, v_key.kind, v_key.columns));
    END LOOP;
END
$$;

-- Gives the source of LIKE the keys, privileges and comments of the relation that it stands for.
CREATE OR REPLACE FUNCTION coldfront._finish_like_source(p_table regclass, p_source regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._checks_to_keys(p_source), coldfront._copy_properties(p_table, p_source);
$$;
