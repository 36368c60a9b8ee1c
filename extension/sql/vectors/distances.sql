-- pgvector's operators for real[], which is the type of the vector columns of create_iceberg_table() and of
-- adopted tables.

CREATE OR REPLACE FUNCTION coldfront.to_vector(text) RETURNS real[]
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'to_vector_wrapper';
COMMENT ON FUNCTION coldfront.to_vector IS 'Converts "[1,2,3]" or "{1,2,3}" to "real[]"';

-- There is no operator for two real[], because PostgreSQL would then read the literal '[1,2,3]' as an array. It prefers
-- text to a polymorphic operand instead. The SQL functions qualify every name, because a SET clause would keep them
-- from being inlined, and the literal would then be parsed for every row.
DO $$
DECLARE
    v_metric record;
    v_form   record;
    v_is_new boolean;
BEGIN
    FOR v_metric IN SELECT *
                      FROM (VALUES ('cosine_distance', '<=>'), ('l2_distance', '<->'),
                                   ('negative_inner_product', '<#>')) AS m (name, symbol) LOOP
        EXECUTE pg_catalog.format('CREATE OR REPLACE FUNCTION coldfront.%I(real[], real[]) RETURNS double precision '
'LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS %L, %L', v_metric.name, 'MODULE_PATHNAME', v_metric.name || '_wrapper');
        EXECUTE pg_catalog.format('COMMENT ON FUNCTION coldfront.%I(real[], real[]) IS %L',
                                  v_metric.name, 'Computes the operator ' || v_metric.symbol);
        -- Calls of another extension's operator on arrays would become ambiguous.
        v_is_new := NOT EXISTS (SELECT FROM pg_catalog.pg_operator AS o
                                  JOIN pg_catalog.pg_type AS t ON t.oid = o.oprleft
                                 WHERE o.oprname = v_metric.symbol AND (t.typcategory = 'A' OR t.typtype = 'p'));
        FOR v_form IN SELECT *
                        FROM (VALUES ('real[]', 'anyelement', '$1, $2::pg_catalog.float4[]'),
                                     ('real[]', 'text', '$1, coldfront.to_vector($2)'),
                                     ('text', 'real[]', 'coldfront.to_vector($1), $2'))
                             AS f (one, other, arguments) LOOP
            EXECUTE pg_catalog.format('CREATE OR REPLACE FUNCTION coldfront.%I(%s, %s) '
                                      'RETURNS double precision LANGUAGE sql IMMUTABLE STRICT PARALLEL SAFE AS %L',
                                      v_metric.name, v_form.one, v_form.other,
                                      pg_catalog.format('SELECT coldfront.%I(%s)', v_metric.name, v_form.arguments));
            IF v_is_new THEN
                EXECUTE pg_catalog.format(
                    'CREATE OPERATOR pg_catalog.%s (LEFTARG = %s, RIGHTARG = %s, FUNCTION = coldfront.%I)',
                    v_metric.symbol, v_form.one, v_form.other, v_metric.name);
            END IF;
        END LOOP;
    END LOOP;
END
$$;
