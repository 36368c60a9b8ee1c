#!/usr/bin/env bash
# Installs the build in another version of PostgreSQL and runs tests/smoke.sql on it: smoke.sh 17, or 16.
set -euo pipefail
# shellcheck source=ops/dev/env.sh
source "$(dirname "$0")/env.sh"
# shellcheck source=ops/dev/try.sh
source "$ROOT/ops/dev/try.sh"
version=${1:-17}
bin=$("$ROOT/ops/dev/other-version.sh" "$version")/bin

directory=$(mktemp -d)
as_server=(env HOME="$directory" PATH="$bin:$PATH" LD_LIBRARY_PATH="$bin/../lib")
if [ "$(id -u)" = 0 ]; then
    chown coldfront "$directory"
    as_server=(setpriv --reuid=coldfront --regid=coldfront --clear-groups "${as_server[@]}")
fi
leave() {
    "${as_server[@]}" pg_ctl -D "$directory/data" -m immediate stop >/dev/null 2>&1 || true
    rm -rf "$directory"
}
trap leave EXIT
try_server "$directory" "${as_server[@]}"
echo "smoke: PostgreSQL $version creates, changes and reads cold tables"
