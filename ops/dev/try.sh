# Runs an SQL script on a temporary server. Other scripts source this file.

# try_server DIRECTORY COMMAND…: runs the smoke test with try_script.
try_server() { try_script "$ROOT/tests/smoke.sql" "$@"; }

# try_script SCRIPT DIRECTORY COMMAND…: creates a server in the directory and runs the script on it. COMMAND is a prefix
# that runs PostgreSQL's programs as the server's user.
try_script() {
    local script=$1 directory=$2 status=0
    shift 2
    "$@" initdb -D "$directory/data" -A trust -U postgres -E UTF8 --locale=C.UTF-8 --no-sync >/dev/null
    "$@" pg_ctl -D "$directory/data" -l "$directory/log" -o "-c shared_preload_libraries=coldfront -c coldfront.warehouse=$directory/warehouse -c listen_addresses= -k $directory" -w start >/dev/null || {
        "$@" cat "$directory/log" >&2
        return 1
    }
    "$@" psql -qXAt -h "$directory" -U postgres -f - postgres <"$script" >/dev/null || status=$?
    [ $status = 0 ] || "$@" tail -20 "$directory/log" >&2
    "$@" pg_ctl -D "$directory/data" -m fast -w stop >/dev/null
    return $status
}
