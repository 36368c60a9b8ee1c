#!/usr/bin/env bash
# install.sh [DIRECTORY] installs the build in that directory, or in .local/pg18.
# Files are replaced by renaming, because a running server may have them mapped.
set -euo pipefail
umask 022
# shellcheck source=ops/dev/env.sh
source "$(dirname "$0")/env.sh"
need_deps

built=$CARGO_TARGET_DIR/${CARGO_BUILD_TARGET:+$CARGO_BUILD_TARGET/}$PROFILE
prefix=${1:-$PG_HOME}
extension_dir=$prefix/share/extension
version=$(extension_version)

# put MODE FROM TO: installs a file unless it is unchanged.
put() {
    [ -f "$2" ] || {
        echo "install: $2 is missing; run \`make build\` (PROFILE=$PROFILE)" >&2
        exit 1
    }
    cmp -s "$2" "$3" && return
    install -D -m "$1" "$2" "$3.new"
    mv -f "$3.new" "$3"
    echo "install: $3"
}

put 755 "$built/libcoldfront.so" "$prefix/lib/coldfront.so"
put 644 "$ROOT/extension/coldfront.control" "$extension_dir/coldfront.control"

script=$(mktemp)
trap 'rm -f "$script"' EXIT
put_sql() { # FILE FROM…
    local file=$1
    shift
    cat -- "$@" >"$script"
    put 644 "$script" "$extension_dir/$file"
}
# An update script consists of the version's migration statements followed by the installation script.
mapfile -t parts < <(grep '^[^#]' "$ROOT/extension/sql/order.txt")
parts=("${parts[@]/#/"$ROOT/extension/sql/"}")
put_sql "coldfront--$version.sql" "${parts[@]}"
for update in "$ROOT"/extension/upgrade/*.sql; do
    # An update to a released version ends with the frozen script of that version.
    target=("$ROOT/extension/releases/coldfront--${update##*--}")
    [ "${update##*--}" != "$version.sql" ] || target=("${parts[@]}")
    put_sql "coldfront--$(basename "$update")" "$update" "${target[@]}"
done
for release in "$ROOT"/extension/releases/*.sql; do
    put_sql "$(basename "$release")" "$release"
done

for program in coldfront-engine coldfront-archiver coldfront-compactor; do
    put 755 "$built/$program" "$prefix/bin/$program"
done
put 644 "$DUCKDB_LIB_DIR/libduckdb.so" "$prefix/lib/libduckdb.so"

from=$LOCAL/duckdb/extensions/v$DUCKDB_VERSION/$DUCKDB_PLATFORM
to=$prefix/share/coldfront/duckdb/v$DUCKDB_VERSION/$DUCKDB_PLATFORM
for name in "${DUCKDB_EXTENSIONS[@]}"; do
    put 644 "$from/$name.duckdb_extension" "$to/$name.duckdb_extension"
done
