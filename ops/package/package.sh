#!/usr/bin/env bash
# package.sh [18|17|16] builds two Debian packages and a tar archive of both, using Debian's PostgreSQL layout. The
# package `coldfront` contains the programs, which all server versions share, and postgresql-NN-coldfront contains the
# extension. The files come from `make install`; ops/dev/smoke.sh builds and tests the library for versions other than
# 18. The output is compressed only with PROFILE=release. The last three lines printed are the file names.
set -euo pipefail
umask 022
# shellcheck source=ops/dev/env.sh
source "$(dirname "$0")/../dev/env.sh"
need_deps

postgresql=${1:-18}
case $postgresql in
18) library=$PG_HOME/lib/coldfront.so ;;
*)
    "$ROOT/ops/dev/smoke.sh" "$postgresql" >&2
    library=$CARGO_TARGET_DIR/pg$postgresql/$PROFILE/libcoldfront.so
    ;;
esac
OUT=${OUT:-$LOCAL/package}
version=$(sed -n "s/^default_version *= *'\(.*\)'/\1/p" "$ROOT/extension/coldfront.control")

# put MODE FROM… TO: TO is a directory below the root of the package, which is `tree`.
put() {
    local mode=$1 to="$tree/${*: -1}"
    shift
    mkdir -p "$to"
    install -m "$mode" "${@:1:$#-1}" "$to"
}
# Large files that will not be modified are hard-linked if possible.
put_large() {
    mkdir -p "$tree/${*: -1}"
    cp --link "${@:1:$#-1}" "$tree/${*: -1}" 2>/dev/null || put 644 "$@"
}
link() { # TARGET PLACE
    mkdir -p "$(dirname "$tree/$2")"
    ln -s "$1" "$tree/$2"
}
begin() { # KIND: a directory in ops/package/
    tree=$OUT/$1
    rm -rf "$tree"
    mkdir -p "$tree/DEBIAN"
}
# package KIND FILE…: builds a package. The binaries FILE… determine the required libc version.
package() {
    local kind=$1 name file glibc part
    shift
    glibc=$(objdump --dynamic-syms "$@" | grep -o 'GLIBC_2\.[0-9]*' | sort --unique --version-sort | tail -1)
    for part in "$ROOT/ops/package/$kind"/*; do
        sed -e "s/@VERSION@/$version-1/g" -e "s/@POSTGRESQL@/$postgresql/g" -e "s/@SIZE@/$(du -sk --exclude=DEBIAN "$tree" | cut -f1)/" \
            -e "s/@LIBRARIES@/libc6 (>= ${glibc#GLIBC_}), libgcc-s1, libstdc++6/" "$part" >"$tree/DEBIAN/$(basename "$part")"
    done
    chmod 755 "$tree"/DEBIAN/p*
    name=$(sed -n 's/^Package: //p' "$tree/DEBIAN/control")
    file=$OUT/${name}_$version-1_amd64.deb
    rm -f "$OUT/${name}"_*.deb # Remove older versions too, because docker/Dockerfile installs every package here.
    dpkg-deb --root-owner-group "$compression" --build "$tree" "$file" >/dev/null
    echo "$file"
}

begin coldfront
programs=$tree home=usr/lib/coldfront doc=usr/share/doc/coldfront
# The engine finds libduckdb.so in ../lib.
for program in engine archiver compactor; do
    put 755 "$PG_HOME/bin/coldfront-$program" $home/bin
    link "../lib/coldfront/bin/coldfront-$program" "usr/bin/coldfront-$program"
done
strip --strip-unneeded "$tree/$home"/bin/*
put_large "$PG_HOME/lib/libduckdb.so" $home/lib
# These must not be stripped, because DuckDB verifies their signatures.
extensions=duckdb/v$DUCKDB_VERSION/$DUCKDB_PLATFORM
put_large "$PG_HOME/share/coldfront/$extensions"/*.duckdb_extension "$home/$extensions"

put 644 "$ROOT"/ops/systemd/*.service usr/lib/systemd/system
put 644 "$ROOT/ops/systemd/coldfront.toml" etc/coldfront
put 644 "$ROOT/ops/package/coldfront.conf" etc/postgresql-common/createcluster.d
put 644 "$ROOT/README.md" $doc
put 644 "$ROOT"/docs/*.md $doc/docs
for section in guides operations reference internals images; do
    put 644 "$ROOT/docs/$section"/* "$doc/docs/$section"
done
put 644 "$ROOT"/ops/monitoring/coldfront.rules.yml "$ROOT/ops/monitoring/coldfront.json" $doc/examples
install -m 644 "$ROOT/LICENSE" "$tree/$doc/copyright"
gzip -9n <"$ROOT/CHANGELOG.md" >"$tree/$doc/changelog.gz"
chmod 644 "$tree/$doc/changelog.gz"
find "$tree/etc" -type f -printf '/etc/%P\n' | sort >"$tree/DEBIAN/conffiles"

begin postgresql
server=usr/lib/postgresql/$postgresql share=usr/share/postgresql/$postgresql
install -D -m 644 "$library" "$tree/$server/lib/coldfront.so"
strip --strip-unneeded "$tree/$server/lib/coldfront.so"
put 644 "$PG_HOME/share/extension/coldfront.control" "$PG_HOME/share/extension/coldfront--$version.sql" "$share/extension"
for script in "$ROOT"/extension/upgrade/*.sql; do
    put 644 "$PG_HOME/share/extension/coldfront--$(basename "$script")" "$share/extension"
done
for script in "$ROOT"/extension/releases/*.sql; do
    put 644 "$PG_HOME/share/extension/$(basename "$script")" "$share/extension"
done
# The server looks for its programs beside itself, and for DuckDB's extensions in its share directory.
for program in engine archiver compactor; do
    link "../../../coldfront/bin/coldfront-$program" "$server/bin/coldfront-$program"
done
link ../../../../lib/coldfront/duckdb "$share/coldfront/duckdb"
link coldfront "usr/share/doc/postgresql-$postgresql-coldfront"

archive=$OUT/coldfront-$version-postgresql-$postgresql-linux-x86_64.tar
rm -f "$archive"*
tar --exclude=./DEBIAN --owner=root:0 --group=root:0 --sort=name --create --file "$archive" --directory "$programs" . --directory "$tree" .
compression=-Znone
if [ "$PROFILE" = release ]; then
    xz --threads=0 "$archive"
    archive=$archive.xz compression=-Zxz
fi
echo "$archive"
tree=$programs package coldfront "$programs/$home"/bin/* "$programs/$home"/lib/*.so
package postgresql "$tree/$server/lib/coldfront.so"
rm -rf "$programs" "$tree"
