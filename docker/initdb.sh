#!/usr/bin/env bash
# Creates the extension in a new database, and sets the lake's credentials from these variables if they are present:
# S3_ACCESS_KEY, S3_SECRET_KEY, S3_ENDPOINT, S3_REGION; CATALOG_ID, CATALOG_SECRET, CATALOG_TOKEN_URL.
# Append _FILE to a name to read the value from a file, as with POSTGRES_PASSWORD_FILE.
# MESH_NODE configures the server as that node of a mesh, which entrypoint.sh joins if MESH_PEER is set too.
set -euo pipefail

if [ -n "${MESH_NODE:-}${MESH_PEER:-}" ] && ! { [[ ${MESH_NODE:-} =~ ^[1-9][0-9]{0,3}$ ]] && ((MESH_NODE <= 1023)); }; then
    echo "coldfront: MESH_NODE must be a number from 1 to 1023 that no other member has; remove the volume and start again" >&2
    exit 1
fi

value() { # NAME DEFAULT
    local file=${1}_FILE
    if [ -n "${!file:-}" ]; then cat "${!file}"; else printf %s "${!1:-${2:-}}"; fi
}

run() { psql --no-psqlrc --quiet --set ON_ERROR_STOP=1 --username "$POSTGRES_USER" --dbname "${POSTGRES_DB:-$POSTGRES_USER}" "$@" >/dev/null; }

run --command 'CREATE EXTENSION coldfront'
if [ -n "${MESH_NODE:-}" ]; then
    # Each peer needs a worker, a WAL sender and a slot. These limits allow ten members.
    run --set node="$MESH_NODE" <<'SQL'
ALTER SYSTEM SET wal_level = logical;
ALTER SYSTEM SET max_worker_processes = 24;
ALTER SYSTEM SET max_logical_replication_workers = 12;
ALTER SYSTEM SET max_wal_senders = 16;
ALTER SYSTEM SET max_replication_slots = 16;
ALTER SYSTEM SET coldfront.node = :node;
SELECT format('ALTER SYSTEM SET coldfront.loopback_dsn = %L', format('host=%s port=%s dbname=''%s'' user=''%s''',
    split_part(current_setting('unix_socket_directories'), ',', 1), current_setting('port'),
    regexp_replace(current_database(), '[''\\]', '\\\&', 'g'), regexp_replace(current_user, '[''\\]', '\\\&', 'g'))) \gexec
SQL
    [ -z "${MESH_PEER:-}" ] || touch "$PGDATA/coldfront.join"
fi
if [ -n "$(value S3_ACCESS_KEY)" ]; then
    run --set key="$(value S3_ACCESS_KEY)" --set secret="$(value S3_SECRET_KEY)" --set endpoint="$(value S3_ENDPOINT)" --set region="$(value S3_REGION us-east-1)" <<'SQL'
SELECT coldfront.set_storage_secret(:'key', :'secret', nullif(:'endpoint', ''), :'region');
SQL
fi
if [ -n "$(value CATALOG_ID)" ]; then
    run --set id="$(value CATALOG_ID)" --set secret="$(value CATALOG_SECRET)" --set url="$(value CATALOG_TOKEN_URL)" <<'SQL'
SELECT coldfront.set_catalog_secret(:'id', :'secret', nullif(:'url', ''));
SQL
fi
