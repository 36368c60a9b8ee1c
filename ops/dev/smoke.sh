#!/usr/bin/env bash
# Builds the extension for another version of PostgreSQL and runs tests/smoke.sql on it: smoke.sh 17, or 16.
# The tests of real tables follow, because those depend on PostgreSQL's internals.
# It uses the installation of PG_CONFIG, or fetches one from conda-forge into .local/. The programs and DuckDB come from
# `make install`.
set -euo pipefail
# shellcheck source=ops/dev/env.sh
source "$(dirname "$0")/env.sh"
# shellcheck source=ops/dev/packages.sh
source "$ROOT/ops/dev/packages.sh"
need_deps
version=${1:-17}
home=$LOCAL/pg$version
if [ -z "${PG_CONFIG:-}" ]; then
    [ -x "$home/bin/pg_config" ] || {
        conda_packages "$home" "postgresql=$version"
    }
    PG_CONFIG=$home/bin/pg_config
fi
bin=$("$PG_CONFIG" --bindir) library=$("$PG_CONFIG" --pkglibdir) share=$("$PG_CONFIG" --sharedir)

# shellcheck source=ops/dev/try.sh
source "$ROOT/ops/dev/try.sh"
cd "$ROOT"
export PGRX_PG_CONFIG_PATH=$PG_CONFIG CARGO_TARGET_DIR=$CARGO_TARGET_DIR/pg$version
use_compiler_wrapper
cargo build --locked -p coldfront --lib --no-default-features --features "pg$version" "${CARGO_PROFILE[@]}"
install -m 755 "$CARGO_TARGET_DIR/$PROFILE/libcoldfront.so" "$library/coldfront.so"
install -m 644 "$PG_HOME"/share/extension/coldfront* "$share/extension/"
install -m 755 "$PG_HOME"/bin/coldfront-{engine,archiver,compactor,endpoint} "$bin/"
install -m 644 "$PG_HOME/lib/libduckdb.so" "$bin/../lib/"
mkdir -p "$share/coldfront"
cp -r "$PG_HOME/share/coldfront/duckdb" "$share/coldfront/"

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
echo "smoke: PostgreSQL $("$PG_CONFIG" --version | grep -o '[0-9.]*$') creates, changes and reads cold tables"

tests=(tests/real_tables tests/tiering/test_tiered_features.py tests/tiering/test_tier_table.py
    tests/queries/test_copy_files.py tests/replication/test_{subscriptions,logical_decoding}.py
    tests/routes/test_{routes,rechecks,row_identity,serializable}.py)
[ "$version" -lt 17 ] || tests+=(tests/mesh/test_mesh_real_tables.py)
COLDFRONT_PG_HOME=$(dirname "$bin") COLDFRONT_REQUIRE_EXTENSION=1 "$LOCAL/venv/bin/python" -m pytest -q -n 3 --dist loadgroup "${tests[@]}"
