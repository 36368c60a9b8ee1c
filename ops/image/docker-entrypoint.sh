#!/usr/bin/env bash
# Takes the steps that the documentation of the official PostgreSQL image promises for its entry point.
set -euo pipefail
[ "$1" = postgres ] || exec "$@"
mkdir -p "$PGDATA"
if [ "$(id -u)" = 0 ]; then
    chown -R postgres "$PGDATA"
    exec setpriv --reuid=postgres --regid=postgres --init-groups "$0" "$@"
fi

export POSTGRES_USER=${POSTGRES_USER:-postgres}
export POSTGRES_DB=${POSTGRES_DB:-$POSTGRES_USER}
if [ ! -e "$PGDATA/PG_VERSION" ]; then
    # Clients of this build look for the socket in /tmp, and Debian's in the first directory.
    initdb --no-sync --username="$POSTGRES_USER" --pwfile=<(echo "$POSTGRES_PASSWORD") --set unix_socket_directories=/var/run/postgresql,/tmp
    echo 'host all all all scram-sha-256' >>"$PGDATA/pg_hba.conf"
    pg_ctl --wait --options="$(printf '%q ' "${@:2}" -c listen_addresses=)" start
    [ "$POSTGRES_DB" = postgres ] || createdb --username="$POSTGRES_USER" "$POSTGRES_DB"
    shopt -s nullglob
    for script in /docker-entrypoint-initdb.d/*.sh; do "$script"; done
    pg_ctl --wait stop
fi
exec "$@"
