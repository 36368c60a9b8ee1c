SELECT CASE WHEN pg_catalog.inet_server_addr() IS NULL
            THEN pg_catalog.format(
                '%s %s', ((extract(epoch FROM pg_catalog.pg_postmaster_start_time()) - 946684800) * 1000000)::bigint,
                (SELECT oid FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database())) END
  FROM (SELECT pg_catalog.count(pg_catalog.set_config(name, value, false))
          FROM (VALUES ('synchronous_commit', 'local'), ('default_transaction_isolation', 'read committed'),
                       ('default_transaction_read_only', 'off'), ('transaction_read_only', 'off'),
                       ('statement_timeout', '0'), ('idle_session_timeout', '0'),
                       ('idle_in_transaction_session_timeout', '0'), ('lock_timeout', '10s'),
                       ('session_replication_role', 'origin'), ('row_security', 'off'),
                       ('transaction_timeout', '0')) AS s (name, value)
         -- PostgreSQL 16 lacks the last one.
         WHERE pg_catalog.current_setting(name, true) IS NOT NULL) AS settings
