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

scripts=$(mktemp -d)
trap 'rm -rf "$scripts"' EXIT
mapfile -t parts < <(grep '^[^#]' "$ROOT/extension/sql/order.txt")
# pg_dump fetches the source of these functions, and fails if the client's encoding lacks one of its characters.
sed 's/…/.../g' -- "${parts[@]/#/"$ROOT/extension/sql/"}" >"$scripts/$version"

# The update from each release is one script; see extension/upgrade/migration.sql.
upgrade=$ROOT/extension/upgrade
headers=$(grep -Pzo '(?ms)^CREATE OR REPLACE \K(FUNCTION|PROCEDURE) coldfront\..*?(?=\sLANGUAGE )' "$scripts/$version" | tr '\0' ';')
while read -r release; do
    {
        echo "SET LOCAL coldfront_update.release = '$release';"
        echo "SET LOCAL coldfront_update.headers = \$headers\$$headers\$headers\$;"
        cat -- "$upgrade"/{migration,changed_routines}.sql "$scripts/$version" "$upgrade/obsolete_routines.sql"
    } >"$scripts/$release--$version"
done <"$upgrade/releases.txt"
# The build of another version has left scripts that this one does not have.
for script in "$extension_dir"/coldfront--*.sql; do
    [ -e "$scripts/$(basename -s .sql "${script##*/coldfront--}")" ] || rm -f "$script"
done
for script in "$scripts"/*; do
    put 644 "$script" "$extension_dir/coldfront--${script##*/}.sql"
done

for program in coldfront-engine coldfront-archiver coldfront-compactor coldfront-endpoint; do
    put 755 "$built/$program" "$prefix/bin/$program"
done
put 644 "$DUCKDB_LIB_DIR/libduckdb.so" "$prefix/lib/libduckdb.so"

from=$LOCAL/duckdb/extensions/v$DUCKDB_VERSION/$DUCKDB_PLATFORM
to=$prefix/share/coldfront/duckdb/v$DUCKDB_VERSION/$DUCKDB_PLATFORM
for name in "${DUCKDB_EXTENSIONS[@]}"; do
    put 644 "$from/$name.duckdb_extension" "$to/$name.duckdb_extension"
done
