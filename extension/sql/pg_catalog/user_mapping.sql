-- Changes the user mapping that stores the credentials. See lake/secrets.sql.

-- The mapping is dropped automatically with its server.
UPDATE pg_catalog.pg_depend SET deptype = 'a'
 WHERE classid = 'pg_catalog.pg_user_mapping'::pg_catalog.regclass
   AND refclassid = 'pg_catalog.pg_foreign_server'::pg_catalog.regclass
   AND refobjid = (SELECT oid FROM pg_catalog.pg_foreign_server WHERE srvname = 'coldfront') AND deptype = 'n'
   AND objid IN (SELECT oid FROM pg_catalog.pg_user_mapping WHERE umuser = 0);

-- Stores one credential, or removes it if the payload is NULL. This updates the system catalog directly, because ALTER
-- USER MAPPING would expose the credential in the statement text.
CREATE OR REPLACE FUNCTION coldfront._keep_secret(p_purpose text, p_payload jsonb) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF p_purpose NOT IN ('storage', 'catalog', 'properties') THEN
        RAISE EXCEPTION 'coldfront: credential purpose must be "storage", "catalog" or "properties", not %',
            quote_literal(p_purpose)
            USING ERRCODE = '23514';
    END IF;
    UPDATE pg_user_mapping
       SET umoptions = nullif(ARRAY(SELECT o FROM unnest(umoptions) AS o WHERE NOT starts_with(o, p_purpose || '=')
                                    UNION ALL SELECT p_purpose || '=' || p_payload WHERE p_payload IS NOT NULL), '{}')
     WHERE umuser = 0 AND umserver = (SELECT oid FROM pg_foreign_server WHERE srvname = 'coldfront');
    PERFORM coldfront._announce_secret_change();
END
$$;
