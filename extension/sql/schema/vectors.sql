-- The configuration of vector indexes.

CREATE TABLE IF NOT EXISTS coldfront.vector_config (
    schema_name  name NOT NULL,
    table_name   name NOT NULL,
    column_name  name NOT NULL,
    -- The number of clusters to train, and the number that a search reads at least.
    nlist        integer NOT NULL CHECK (nlist BETWEEN 1 AND 65536),
    nprobe       integer NOT NULL,
    -- Searches are exact while this is zero.
    generation   integer NOT NULL DEFAULT 0 CHECK (generation >= 0),
    -- This is accepted for compatibility and has no effect.
    addition_cap integer NOT NULL DEFAULT 0,
    PRIMARY KEY (schema_name, table_name, column_name),
    CONSTRAINT vector_config_nprobe_check CHECK (nprobe BETWEEN 1 AND nlist)
);
COMMENT ON TABLE coldfront.vector_config IS 'How the vector index of each cold column is trained and searched';
SELECT pg_catalog.pg_extension_config_dump('coldfront.vector_config', '');
GRANT SELECT, INSERT, UPDATE, DELETE ON coldfront.vector_config TO coldfront_admin;
