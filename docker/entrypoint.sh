#!/usr/bin/env bash
# Starts the official entry point, and joins a new server to a mesh once it accepts connections from other hosts, which
# it does not while initdb.sh runs. The join is repeated until it succeeds, also after a restart of the container.
#   MESH_PEER   host[:port] of any member
#   MESH_HOST   host[:port] at which the members reach this server; the default is its host name
# All members must have the same POSTGRES_USER, POSTGRES_PASSWORD and POSTGRES_DB.
set -euo pipefail

quote() { local text=${1//\\/\\\\}; printf "'%s'" "${text//\'/\\\'}"; }

join_once() { # USER DATABASE
    local password=${POSTGRES_PASSWORD:-} host=${MESH_HOST:-$HOSTNAME} lake
    [ -z "${POSTGRES_PASSWORD_FILE:-}" ] || password=$(<"$POSTGRES_PASSWORD_FILE")
    local psql=(psql --no-psqlrc --quiet --no-password --no-align --tuples-only --set ON_ERROR_STOP=1)
    address() { printf 'host=%s port=%s user=%s dbname=%s' "$(quote "${1%:*}")" "$([[ $1 = *:* ]] && echo "${1##*:}" || echo 5432)" "$(quote "$2")" "$(quote "$3")"; }
    # A server that has no catalog of its own uses that of the member.
    lake=$(PGPASSWORD=$password PGCONNECT_TIMEOUT=10 "${psql[@]}" --dbname "$(address "$MESH_PEER" "$@")" --command "
        SELECT format('ALTER SYSTEM SET %s = %L;', name, setting) FROM pg_settings WHERE name IN ('coldfront.warehouse', 'coldfront.lakekeeper_endpoint')") || return
    # The password is passed in the environment, where other users cannot read it.
    PEER="$(address "$MESH_PEER" "$@") password=$(quote "$password")" OWN="$(address "$host" "$@") password=$(quote "$password")" \
        "${psql[@]}" --username "$1" --dbname "$2" --set peer_name="$MESH_PEER" --set own_name="$host" >/dev/null <<SQL
\getenv peer PEER
\getenv own OWN
SELECT current_setting('coldfront.lakekeeper_endpoint') = '' AS has_no_catalog \gset
\if :has_no_catalog
$lake
SELECT pg_reload_conf(), pg_sleep(0.5);
\endif
SELECT coldfront.mesh_join_all(:'peer_name', :'peer', :'own_name', :'own');
SQL
}

join() {
    local user=${POSTGRES_USER:-postgres} database=${POSTGRES_DB:-}
    [ -z "${POSTGRES_USER_FILE:-}" ] || user=$(<"$POSTGRES_USER_FILE")
    [ -z "${POSTGRES_DB_FILE:-}" ] || database=$(<"$POSTGRES_DB_FILE")
    until pg_isready --quiet --host=127.0.0.1; do sleep 0.5; done
    # initdb.sh creates this file, so a server that has left the mesh does not join again.
    while [ -e "$PGDATA/coldfront.join" ]; do
        if join_once "$user" "${database:-$user}"; then
            rm "$PGDATA/coldfront.join"
            echo "coldfront: joined the mesh of $MESH_PEER"
        else
            echo "coldfront: could not join the mesh of $MESH_PEER; retrying" >&2
            sleep 2
        fi
    done
}

if [ "${1:-}" = --join ]; then
    join
    exit
fi
if [ -n "${MESH_PEER:-}" ]; then
    # The join runs as the server's user, which peer authentication requires.
    as_server=()
    [ "$(id -u)" != 0 ] || as_server=(setpriv --reuid=postgres --regid=postgres --init-groups env HOME=/var/lib/postgresql)
    # The server inherits this child, and would take its failure for a crash.
    { "${as_server[@]}" "$0" --join || true; } &
fi
exec docker-entrypoint.sh "$@"
