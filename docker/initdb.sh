#!/usr/bin/env bash
# Creates the extension in a new database, and sets the lake's credentials from these variables if they are present:
# S3_ACCESS_KEY, S3_SECRET_KEY, S3_ENDPOINT, S3_REGION; CATALOG_ID, CATALOG_SECRET, CATALOG_TOKEN_URL.
# Append _FILE to a name to read the value from a file, as with POSTGRES_PASSWORD_FILE.
set -euo pipefail

value() { # NAME DEFAULT
    local file=${1}_FILE
    if [ -n "${!file:-}" ]; then cat "${!file}"; else printf %s "${!1:-${2:-}}"; fi
}

run() { psql --no-psqlrc --quiet --set ON_ERROR_STOP=1 --username "$POSTGRES_USER" --dbname "${POSTGRES_DB:-$POSTGRES_USER}" "$@" >/dev/null; }

# The warehouse goes beside the data directory, unless that is a volume of its own and nothing else would be kept.
# The line is put first in the file, so that any other setting overrides it.
volume=/var/lib/postgresql
if [ -w "$volume" ] && [ "$(stat --format %m "$volume")" = "$(stat --format %m "$PGDATA")" ]; then
    sed -i "1i coldfront.warehouse = '$volume/coldfront/main'" "$PGDATA/postgresql.conf"
    run --command 'SELECT pg_reload_conf()'
fi

run --command 'CREATE EXTENSION coldfront'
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
