#!/usr/bin/env bash
# tree.sh DIRECTORY creates the relocatable tree, from which all packages are made. The directory must be new or empty.
# The files come from INSTALLED, by default the result of `make install`. LIBRARY replaces its coldfront.so.
set -euo pipefail
umask 022
# shellcheck source=ops/dev/env.sh
source "$(dirname "$0")/../dev/env.sh"

tree=${1:?usage: tree.sh DIRECTORY}
from=${INSTALLED:-$PG_HOME}
[ ! -e "$tree" ] || [ -z "$(ls -A "$tree")" ] || { echo "package: $tree is not empty" >&2; exit 1; }

put() { install -D -m 644 --target-directory "$tree/$1" "${@:2}"; } # DIRECTORY FILE…
put_stripped() { # MODE FROM TO
    "$OBJCOPY" --strip-unneeded "$2" "$tree/$3"
    chmod "$1" "$tree/$3"
}

install -d "$tree"/{,bin,lib}
for program in bin/coldfront-{engine,archiver,compactor,endpoint}; do
    put_stripped 755 "$from/$program" $program
done
put_stripped 644 "${LIBRARY:-$from/lib/coldfront.so}" lib/coldfront.so
put_stripped 644 "$from/lib/libduckdb.so" lib/libduckdb.so

# These must not be stripped, because DuckDB verifies their signatures.
extensions=share/coldfront/duckdb/v$DUCKDB_VERSION/$DUCKDB_PLATFORM
for name in "${DUCKDB_EXTENSIONS[@]}"; do
    put "$extensions" "$from/$extensions/$name.duckdb_extension"
done

# The scripts are named one by one, because the installation may still have those of another branch.
version=$(extension_version)
put share/extension "$from"/share/extension/coldfront{.control,"--$version.sql"}
while read -r release; do
    put share/extension "$from/share/extension/coldfront--$release--$version.sql"
done <"$ROOT/extension/upgrade/releases.txt"

doc=share/doc/coldfront
put $doc "$ROOT"/{README,SECURITY}.md
cp -r --no-preserve=mode "$ROOT/docs" "$tree/$doc"
put $doc/examples "$ROOT"/ops/monitoring/coldfront.{rules.yml,json} "$ROOT"/ops/systemd/{*.service,coldfront.toml,postgresql@.service.d/coldfront.conf}
# All notices are in this file, because it is the only one under /usr/share/doc that Debian's slim images keep.
(cd "$ROOT" && python3 -m ops.package.notices --target "$MACHINE-unknown-linux-gnu" --duckdb $DUCKDB_VERSION --extensions "${DUCKDB_EXTENSIONS[@]}") \
    >"$tree/$doc/copyright"
gzip -9n <"$ROOT/CHANGELOG.md" >"$tree/$doc/changelog.gz"
