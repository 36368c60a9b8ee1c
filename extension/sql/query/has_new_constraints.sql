SELECT EXISTS (SELECT FROM coldfront._constraint_changes($1::pg_catalog.regclass, $2::pg_catalog.regclass) WHERE violated_by IS NOT NULL)
