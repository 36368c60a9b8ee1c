#!/usr/bin/env bash
# Runs the demo on a temporary server with a standby. With PSQL=1, it opens psql before removing the server.
set -euo pipefail
# shellcheck source=ops/dev/env.sh
source "$(dirname "$0")/../dev/env.sh"
need_deps

# The user's connection settings must not redirect the demo to a different server.
for name in $(compgen -e | grep -E '^(PG[A-Z]|COLDFRONT_(ARCHIVER|CONFIG))'); do
    unset "$name"
done
# Socket paths have a length limit, so TMPDIR is not used.
directory=$(mktemp -d /tmp/coldfront-demo.XXXXXX)
export PG_BIN=$PG_HOME/bin PGHOST=$directory PGPORT=5432 PGUSER=postgres PGDATABASE=postgres STANDBY_PORT=5433 PROFILE
as_server=(env --chdir="$directory" HOME="$directory" LD_LIBRARY_PATH="$PG_HOME/lib" TZ=UTC)
if [ "$(id -u)" = 0 ]; then
    chown coldfront: "$directory"
    as_server=(setpriv --reuid=coldfront --regid=coldfront --clear-groups "${as_server[@]}")
fi
clean_up() {
    [ $? = 0 ] || [ ! -f "$directory/log" ] || tail -20 "$directory/log" >&2
    for server in standby data; do
        [ ! -f "$directory/$server/postmaster.pid" ] || "${as_server[@]}" "$PG_BIN/pg_ctl" -D "$server" -m fast --silent stop
    done
    rm -rf "$directory"
}
trap clean_up EXIT

"${as_server[@]}" "$PG_BIN/initdb" -D data -A trust -U postgres -E UTF8 --no-sync \
    --locale-provider=builtin --locale=C.UTF-8 -c listen_addresses= -c unix_socket_directories="$directory" >/dev/null
echo "shared_preload_libraries = coldfront" >>"$directory/data/postgresql.conf"
# By default, the demo would wait for up to a minute until the server starts the archiver.
printf '%s\n' 'coldfront.maintenance_naptime = 2s' 'hot_standby_feedback = on' 'wal_receiver_status_interval = 1s' \
    >>"$directory/data/postgresql.auto.conf"
"${as_server[@]}" "$PG_BIN/pg_ctl" -D data -l log --silent start
"${as_server[@]}" "$PG_BIN/pg_basebackup" -D standby --checkpoint=fast --write-recovery-conf --no-sync
"${as_server[@]}" "$PG_BIN/pg_ctl" -D standby -l standby.log -o "-p $STANDBY_PORT" --silent start
"$LOCAL/venv/bin/python" -u "$ROOT/ops/demo/demo.py" "${1:-$LOCAL/flights}" "$LOCAL/duckdb/extensions"
[ "${PSQL:-}" = 1 ] || exit 0

# The user gets the server that the manual describes, which has the default settings and no standby.
"${as_server[@]}" "$PG_BIN/pg_ctl" -D standby -m fast --silent stop
"$PG_BIN/psql" -qX -c 'ALTER SYSTEM RESET ALL'
"${as_server[@]}" "$PG_BIN/pg_ctl" -D data -l log -m fast --silent restart
"$PG_BIN/psql"
