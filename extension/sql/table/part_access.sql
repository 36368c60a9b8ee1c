-- Keeps the other relations that have the rows or the statistics of a table, its parts, from showing more
-- than the table does. extension/src/ddl/part_access.rs calls these functions after the statements that
-- change who may access a table.

-- Revokes the privileges on a part that their roles do not have on the table. REVOKE cannot name another grantor, so
-- all privileges are revoked, and the owner grants the others again.
CREATE OR REPLACE FUNCTION coldfront._confine_grants(p_part regclass, p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_has_more boolean;
    v_others   text;
BEGIN
    SELECT bool_or(t.is_grantable IS NULL OR p.is_grantable > t.is_grantable),
           string_agg(format('GRANT %s %s ON %s TO %s %s;', p.privilege, '(' || quote_ident(p."column") || ')', p_part,
                             coldfront._grantee(p.grantee),
                             CASE WHEN p.is_grantable AND t.is_grantable THEN 'WITH GRANT OPTION' END), ' ')
               FILTER (WHERE t.is_grantable IS NOT NULL)
      INTO v_has_more, v_others
      FROM coldfront._privileges_of(p_part) AS p,
           LATERAL (SELECT bool_or(g.is_grantable) AS is_grantable FROM coldfront._privileges_of(p_table) AS g
                     WHERE (g.grantee, g.privilege) = (p.grantee, p.privilege)
                       AND (g."column" IS NULL OR g."column" = p."column")) AS t;
    IF v_has_more THEN
        PERFORM coldfront._remove_grants(p_part);
        PERFORM coldfront._ddl(p_table, coalesce(v_others, ''));
    END IF;
END
$$;

-- Gives the foreign table of a read-only table the default privilege to read that its view has received, because
-- security_invoker needs it there too. The view shows all its rows and columns, and a REVOKE on the view reaches it.
CREATE OR REPLACE FUNCTION coldfront._share_default_privileges(p_foreign_table name) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._unguarded(part, format('GRANT SELECT ON %s TO %s', part, coldfront._grantee(p.grantee)))
       FROM coldfront.tiered_views AS v, coldfront._privileges_of(coldfront._view_of(v)) AS p,
            coldfront._foreign_table(p_foreign_table) AS part
      WHERE v.foreign_table = p_foreign_table AND p.privilege = 'SELECT';
END
$$;

-- Enables row security on a new relation if the table has it. Without policies, only the owner then sees its rows.
CREATE OR REPLACE FUNCTION coldfront._copy_row_security(p_table regclass, p_new regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._unguarded(p_table, format('ALTER TABLE %s ENABLE ROW LEVEL SECURITY', p_new))
      FROM pg_class WHERE oid = p_table AND relrowsecurity;
$$;

-- Protects a new partition, which has the default privileges of the role that created it. It does not get row security
-- if all other partitions do without, because a role that can dump them must be able to dump it too.
CREATE OR REPLACE FUNCTION coldfront._protect_partition(p_parent regclass, p_new regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table regclass := pg_partition_root(p_parent);
BEGIN
    IF (SELECT relrowsecurity FROM pg_class WHERE oid = v_table) THEN
        PERFORM coldfront._remove_grants(p_new);
        PERFORM coldfront._copy_row_security(v_table, p_new)
           FROM coldfront._leaf_tables(v_table) AS leaf JOIN pg_class AS c ON c.oid = leaf
          WHERE NOT coldfront._is_real(leaf) HAVING bool_or(c.relrowsecurity) IS NOT FALSE;
    ELSE
        PERFORM coldfront._confine_grants(p_new, v_table);
    END IF;
END
$$;

-- Protects a new tier, or a new table with rows that were set aside.
CREATE OR REPLACE FUNCTION coldfront._protect_copy(p_table regclass, p_copy regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._remove_grants(p_copy), coldfront._copy_row_security(p_table, p_copy);
$$;

CREATE OR REPLACE FUNCTION coldfront._confine_parts(p_table regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._confine_grants(part, p_table) FROM coldfront._parts_of(p_table) AS part;
$$;

-- A dump of release 0.3.0 or earlier grants the default privileges that the foreign tables had. The lock makes the
-- workers of a parallel restore take turns.
CREATE OR REPLACE FUNCTION coldfront._confine_foreign_tables() RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._exclusive_lock(coldfront._database_key('coldfront_privileges'));
    SELECT coldfront._confine_grants(to_regclass(coldfront._cold_name(foreign_table)), relation)
      FROM coldfront.tiered_views AS v, coldfront._view_of(v) AS relation WHERE relation IS NOT NULL;
$$;
