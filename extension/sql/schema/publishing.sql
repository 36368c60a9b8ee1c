-- The state of published tables. See docs/internals/publishing.md. It says what a location must have, and is never read
-- back from there. Dumps omit most of it, as its row IDs and WAL positions mean nothing in another cluster.
--
-- Only the worker and the procedures change these tables, and only under coldfront._lock_location().

-- The _server_and_place() that has named a bucket or taken it over. Only there does offload() begin a location in it.
ALTER TABLE coldfront.offload_bucket ADD COLUMN IF NOT EXISTS named_on text;

CREATE TABLE IF NOT EXISTS coldfront.publish_location (
    url           text COLLATE "C" PRIMARY KEY,
    -- The same as other engines spell it.
    root          text,
    allows_owners boolean NOT NULL DEFAULT false,
    -- The period of the tables that get the default offload policy, if they are to be added by themselves.
    default_every interval,
    -- It is deleted once its objects have gone.
    is_ended      boolean NOT NULL DEFAULT false,

    -- The _server_id() and the database that publish there; see publishing/copies.sql. The server is "unknown" if
    -- another one has taken over.
    named_on      text NOT NULL,
    named_in      oid NOT NULL,
    database_name name NOT NULL DEFAULT pg_catalog.current_database(),
    named_at      timestamptz NOT NULL DEFAULT pg_catalog.now(),
    -- The place of a server that had moved when it named the location, and may therefore publish there.
    moved_to      text,
    -- The _lister_id() that was last allowed to publish. A restart keeps it, and a clone of the volume does not.
    mount         text,
    -- An administrator has allowed the next refresh to replace that of any server.
    is_claimed    boolean NOT NULL DEFAULT false,
    -- The last attempt has found that this database is not the publisher. Its standbys cannot tell by themselves.
    is_displaced  boolean NOT NULL DEFAULT false,

    -- The number of the last refresh that has changed a table. It is the ID of those tables' snapshots.
    refresh       bigint NOT NULL DEFAULT 0,
    -- What publication.json must have, the token that it was last known to have, and whether it has the former.
    index         jsonb,
    found_token   text,
    is_pointed    boolean NOT NULL DEFAULT false,
    -- The _owner_id() that has last written that file.
    pointed_by    text,
    -- When readers were last known to have the committed state.
    pointed_at    timestamptz NOT NULL DEFAULT '-infinity',

    -- Each call that waits for a refresh takes the next number. An attempt answers those that it found at its start.
    requested     bigint NOT NULL DEFAULT 0,
    taken         bigint NOT NULL DEFAULT 0,
    answered      bigint NOT NULL DEFAULT 0,
    began_at      timestamptz,
    ended_at      timestamptz,
    pause         interval NOT NULL DEFAULT '0',
    -- The last failure that concerns no single table, and whether it belongs to the present attempt.
    failure       jsonb,
    has_failed    boolean NOT NULL DEFAULT false,
    -- Why objects could not be removed, and when that was last tried.
    removal_error text,
    removal_at    timestamptz
) USING heap;
COMMENT ON TABLE coldfront.publish_location IS 'The locations at which coldfront.publish() has published tables';

CREATE TABLE IF NOT EXISTS coldfront.publish_table (
    id             bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    url            text COLLATE "C" NOT NULL REFERENCES coldfront.publish_location ON DELETE CASCADE,
    schema_name    name NOT NULL,
    table_name     name NOT NULL,
    every          interval NOT NULL,
    -- The argument "types" by the names of the columns. Null omits a column.
    choices        jsonb NOT NULL DEFAULT '{}',
    ignores_policies boolean NOT NULL DEFAULT false,
    -- It has been withdrawn for row security, and stays so until it is named again. A restore enables that last.
    had_policies   boolean NOT NULL DEFAULT false,
    -- The owner that the table must have. One that the default offload policy has added may have any.
    owner          oid,
    is_offloaded   boolean NOT NULL DEFAULT false,
    added_at       timestamptz NOT NULL DEFAULT pg_catalog.now(),
    missing_since  timestamptz,
    -- It is deleted once its objects have gone.
    is_ended       boolean NOT NULL DEFAULT false,
    -- Its directory is known to have no other program's table. Nothing is written or removed there before that.
    has_directory  boolean NOT NULL DEFAULT false,

    -- See State in extension/src/publishing/state.rs.
    state          jsonb,
    -- The relations whose rows its objects may have.
    relations      oid[] NOT NULL DEFAULT '{}',
    fields         jsonb,
    last_field_id  integer NOT NULL DEFAULT 0,
    -- The start of the transaction of the last step that has succeeded, and what that has left to export.
    stepped_at     timestamptz,
    remaining_rows bigint NOT NULL DEFAULT 0,
    adjusted_rows  bigint NOT NULL DEFAULT 0,
    failure        jsonb,
    failed_at      timestamptz,
    -- Its files or its fields differ from those of its metadata.
    is_changed     boolean NOT NULL DEFAULT false,
    -- The number of the request with which an erasure has asked for the files with deleted rows to go.
    purge_request  bigint,
    -- The next snapshot ends all earlier ones, and their objects go at once.
    ends_history   boolean NOT NULL DEFAULT false,

    -- What readers have, and the time of the last snapshot that it was found to equal.
    metadata       jsonb,
    refreshed_at   timestamptz,
    UNIQUE (url, schema_name, table_name)
) USING heap;
COMMENT ON TABLE coldfront.publish_table IS 'The names of the published tables, and what has been exported from them';

CREATE TABLE IF NOT EXISTS coldfront.publish_object (
    table_id   bigint NOT NULL REFERENCES coldfront.publish_table ON DELETE CASCADE,
    -- It is relative to the location.
    name       text COLLATE "C" NOT NULL,
    -- A pointer is a metadata file or the version hint. A stray was found in a listing.
    kind       text NOT NULL CHECK (kind IN ('data', 'deletes', 'manifest', 'pointer', 'stray')),
    -- A pointer without a size has yet to be written. The tag is that of the first listing.
    bytes      bigint,
    tag        text,
    is_damaged boolean NOT NULL DEFAULT false,

    -- The data file of a delete file.
    data_file  text COLLATE "C",
    row_count  bigint,
    -- See Content and Rows in common/core/src/publishing/.
    row_ids    bytea,
    entry      text,
    -- The first snapshot that has the file.
    added_in   bigint,

    -- The next snapshot does not need it. It goes an hour after removed_at, which is when readers got that snapshot.
    is_removed boolean NOT NULL DEFAULT false,
    removed_at timestamptz,
    PRIMARY KEY (table_id, name)
) USING heap;
COMMENT ON TABLE coldfront.publish_object IS 'The objects of the published tables';

-- See publishing/kept_choices.sql. These rows belong to no location, so no location's lock covers them.
CREATE TABLE IF NOT EXISTS coldfront.kept_choices (
    id          bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    -- The name and the relations that have yet to inherit the choices.
    schema_name name NOT NULL,
    table_name  name,
    relations   oid[] NOT NULL,
    -- As in publish_table, but the state has only the definition.
    choices     jsonb NOT NULL,
    state       jsonb
) USING heap;
COMMENT ON TABLE coldfront.kept_choices IS 'The omitted columns and chosen types of tables that offload() may publish';

CREATE TABLE IF NOT EXISTS coldfront.dumped_location (location jsonb) USING heap;
COMMENT ON TABLE coldfront.dumped_location IS 'Carries the locations of published tables in dumps; always empty';
SELECT pg_catalog.pg_extension_config_dump('coldfront.dumped_location',
                                           'WHERE false UNION ALL SELECT coldfront._dumped_locations()');
-- The owner of the tables must be able to restore a dump. See publishing/dumped.sql.
GRANT INSERT ON coldfront.dumped_location TO PUBLIC;

-- pg_stats would show errors and bounds, which can quote rows. See extension/src/hooks/permissions.rs.
ALTER TABLE coldfront.publish_location ALTER failure SET STATISTICS 0;
ALTER TABLE coldfront.publish_table ALTER failure SET STATISTICS 0, ALTER state SET STATISTICS 0,
                                    ALTER metadata SET STATISTICS 0;
ALTER TABLE coldfront.publish_object ALTER entry SET STATISTICS 0, ALTER row_ids SET STATISTICS 0;
