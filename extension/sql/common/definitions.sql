-- Prints stored expressions, constraints and triggers as text that means the same when it is evaluated again.

CREATE OR REPLACE FUNCTION coldfront._expression_at(p_tree pg_node_tree, p_member integer, p_names_operators boolean)
    RETURNS pg_node_tree
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_expression_at_wrapper';

-- Like pg_get_expr, for text that is going to be evaluated. See extension/src/pg/named_operators.rs.
CREATE OR REPLACE FUNCTION coldfront._expression_text(p_tree pg_node_tree, p_table oid, p_member integer DEFAULT 1)
    RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT pg_get_expr(coldfront._expression_at(p_tree, p_member, true), p_table);
$$;

-- Must be called before the text of a stored expression is evaluated. See extension/src/pg/exact_text.rs.
CREATE OR REPLACE FUNCTION coldfront._require_exact_text(p_tree pg_node_tree, p_table oid) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_require_exact_text_wrapper';

-- The same for all expressions of a table, and for the partition keys above it.
CREATE OR REPLACE FUNCTION coldfront._require_exact_definition(p_table oid) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._keep_schema_names();
    SELECT count(coldfront._require_exact_text(tree, p_table))
      FROM (SELECT conbin FROM pg_constraint WHERE conrelid = p_table
            UNION ALL SELECT adbin FROM pg_attrdef WHERE adrelid = p_table
            UNION ALL SELECT indexprs FROM pg_index WHERE indrelid = p_table
            UNION ALL SELECT indpred FROM pg_index WHERE indrelid = p_table
            UNION ALL SELECT stxexprs FROM pg_statistic_ext WHERE stxrelid = p_table
            UNION ALL SELECT partexprs FROM pg_partitioned_table
                       WHERE partrelid IN (SELECT relid FROM pg_partition_ancestors(p_table))) AS t (tree);
$$;

-- Like replace(), but skips the matches that begin inside a quoted name or a literal. The quotes of the replacement
-- could end that token, and turn the rest of a user's text into SQL.
CREATE OR REPLACE FUNCTION coldfront._replace_code(p_sql text, p_from text, p_to text) RETURNS text
    LANGUAGE plpgsql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_pieces text[] := string_to_array(p_sql, p_from);
    v_result text := v_pieces[1];
    v_piece  text;
BEGIN
    FOREACH v_piece IN ARRAY v_pieces[2:] LOOP
        v_result := v_result || CASE WHEN v_result ~ $re$^(?:'[^']*'|"[^"]*"|[^'"])*\Z$re$ THEN p_to ELSE p_from END
                    || v_piece;
    END LOOP;
    RETURN v_result;
END
$$;

-- Applies _expression_text to one or two stored expressions, or lists of them, within the text of a definition.
CREATE OR REPLACE FUNCTION coldfront._portable(p_definition text, p_tree pg_node_tree, p_table oid,
                                               p_second_tree pg_node_tree DEFAULT NULL) RETURNS text
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_printed text;
    v_named   text;
BEGIN
    -- Other kinds of nodes are printed as they are, and nearly all expressions have only those.
    IF concat(p_tree, p_second_tree) !~ '[{](DISTINCTEXPR|NULLIFEXPR|CASETESTEXPR|ROWCOMPAREEXPR) ' THEN
        RETURN p_definition;
    END IF;
    -- One expression can be a part of another, which must be replaced while it still has its text.
    FOR v_printed, v_named IN
        SELECT printed, named
          FROM (VALUES (p_tree), (p_second_tree)) AS t (tree),
               generate_series(1, current_setting('max_index_keys')::integer) AS member,
               pg_get_expr(coldfront._expression_at(tree, member, false), p_table) AS printed,
               coldfront._expression_text(tree, p_table, member) AS named
         WHERE named <> printed
         ORDER BY length(printed) DESC
    LOOP
        p_definition := coldfront._replace_code(p_definition, v_printed, '(' || v_named || ')');
    END LOOP;
    RETURN p_definition;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._constraint_definition(p_constraint oid) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._portable(pg_get_constraintdef(oid), conbin, conrelid) FROM pg_constraint WHERE oid = p_constraint;
$$;

CREATE OR REPLACE FUNCTION coldfront._trigger_condition(p_tree pg_node_tree, p_table oid) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_trigger_condition_wrapper';

-- Like pg_get_triggerdef, with a WHEN condition as _expression_text would print it. Quoted names and literals are
-- blanked before the search for the key words, which they could contain.
CREATE OR REPLACE FUNCTION coldfront._trigger_definition(p_trigger oid) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(left(definition, strpos(blanked, ' WHEN (')) || 'WHEN ('
                    || coldfront._trigger_condition(tgqual, tgrelid)
                    || substr(definition, strpos(blanked, ') EXECUTE FUNCTION ')), definition)
      FROM pg_trigger, pg_get_triggerdef(oid) AS definition,
           LATERAL (SELECT string_agg(coalesce(repeat('_', length(token[1])), token[2]), '' ORDER BY n)
                      FROM regexp_matches(definition, $re$('[^']*'|"[^"]*")|([^'"]+)$re$, 'g')
                           WITH ORDINALITY AS t (token, n)) AS b (blanked)
     WHERE oid = p_trigger;
$$;
