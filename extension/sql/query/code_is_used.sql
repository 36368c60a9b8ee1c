-- Returns a row if a function or a domain ($1, $2) is part of a definition of a relation that has the same owner as one
-- of the tables $3. An operator class can use it too, because only a superuser can create one.
WITH forms (class, object) AS (
    SELECT $1, $2
    UNION ALL SELECT tableoid, oid FROM pg_operator WHERE $1 = 'pg_proc'::regclass AND oprcode = $2
    UNION ALL SELECT tableoid, typarray FROM pg_type WHERE (tableoid, oid) = ($1, $2))
SELECT FROM forms JOIN pg_depend AS d ON (d.refclassid, d.refobjid) = (class, object)
 WHERE d.classid IN ('pg_amop'::regclass, 'pg_amproc'::regclass)
    OR (SELECT relowner FROM pg_class
         WHERE oid = CASE d.classid
                         WHEN 'pg_class'::regclass THEN d.objid
                         WHEN 'pg_constraint'::regclass THEN (SELECT conrelid FROM pg_constraint WHERE oid = d.objid)
                         WHEN 'pg_attrdef'::regclass THEN (SELECT adrelid FROM pg_attrdef WHERE oid = d.objid)
                         WHEN 'pg_rewrite'::regclass THEN (SELECT ev_class FROM pg_rewrite WHERE oid = d.objid) END)
       IN (SELECT relowner FROM pg_class WHERE oid = ANY ($3))
