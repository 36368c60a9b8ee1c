-- The grants on all functions do not cover procedures. The distances are open to everyone, as pgvector's are.

REVOKE EXECUTE ON PROCEDURE coldfront.vector_train, coldfront.vector_untrain, coldfront.vector_status FROM PUBLIC;
GRANT EXECUTE ON PROCEDURE coldfront.vector_train, coldfront.vector_untrain, coldfront.vector_status TO coldfront_admin;
DO $$
DECLARE
    v_function regprocedure;
BEGIN
    FOR v_function IN SELECT oid FROM pg_catalog.pg_proc WHERE pronamespace = 'coldfront'::regnamespace
                         AND proname IN ('to_vector', 'cosine_distance', 'l2_distance', 'negative_inner_product') LOOP
        EXECUTE pg_catalog.format('GRANT EXECUTE ON FUNCTION %s TO PUBLIC', v_function);
    END LOOP;
END
$$;
