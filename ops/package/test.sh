#!/usr/bin/env bash
# Tests the packages in a fresh Debian system, as root. It installs them, runs tests/smoke.sql and tests/main_job.sql,
# upgrades them and purges them. Then it runs the main job again, with the programs that `cargo install --git` builds
# from the last commit. `test.sh 18 17 16` installs three PostgreSQL versions side by side, and uses the first for
# Cargo's programs. The server packages are built here from .local/pgNN, in Debian's layout.
set -euo pipefail
# shellcheck source=ops/dev/env.sh
source "$(dirname "$0")/../dev/env.sh"
# shellcheck source=ops/dev/try.sh
source "$ROOT/ops/dev/try.sh"
need_deps
[ "$(id -u)" = 0 ] || { echo "this test must run as root to create a Debian system" >&2; exit 1; }
command -v debootstrap >/dev/null || { apt-get update -q && apt-get install -y -q debootstrap; } >/dev/null

versions=("${@:-18}")
export OUT=${OUT:-$LOCAL/package}
# The name of the cached system depends on its packages.
included=ca-certificates,libxml2,libgssapi-krb5-2,libreadline8,libzstd1,liblz4-1,libssl3,tzdata
base=$CACHE/debian-bookworm-$(sha256sum <<<$included | cut -c1-8).tar
system=$(mktemp -d "${TMPDIR:-/var/tmp}/coldfront-package.XXXXXX")
chmod 755 "$system"
leave() {
    local file
    # An interrupted test leaves its server running.
    for file in "$system"/srv/*/*/data/postmaster.pid; do
        [ -f "$file" ] || continue
        file=${file#"$system"}
        as_postgres "$(cut -d/ -f3 <<<"$file")" pg_ctl -D "${file%/*}" -m immediate -w stop >/dev/null || true
    done
    umount "$system/proc" 2>/dev/null || true
    rm -rf --one-file-system "$system"
}
trap leave EXIT

mkdir -p "$OUT"
if [ ! -f "$base" ]; then
    debootstrap --variant=minbase --include=$included bookworm "$system" >"$OUT/debootstrap.log"
    tar --directory "$system" --create --file "$base.new" .
    mv "$base.new" "$base"
else
    tar --directory "$system" --extract --file "$base"
fi
mountpoint -q "$system/proc" || mount -t proc proc "$system/proc"

# server_package VERSION: packages PostgreSQL itself. It looks for time zones under its original prefix, so that path
# becomes a link to the new one.
server_package() {
    local from=$LOCAL/pg$1 tree=$system/postgres lib=usr/lib/postgresql/$1 share=usr/share/postgresql/$1
    mkdir -p "$tree/DEBIAN" "$tree/$lib" "$tree/$share" "$tree/$LOCAL"
    printf '%s\n' "Package: postgresql-$1" "Version: $1" 'Architecture: amd64' 'Maintainer: none <none@localhost>' "Description: PostgreSQL $1, for a test" >"$tree/DEBIAN/control"
    tar --directory "$from" --exclude='*coldfront*' --exclude='libduckdb.so' --exclude='*.a' --create bin lib | tar --directory "$tree/$lib" --extract
    tar --directory "$from/share" --exclude='*coldfront*' --create . | tar --directory "$tree/$share" --extract
    ln -s "/$share" "$tree/$lib/share"
    ln -s "/$lib" "$tree/$from"
    dpkg-deb --root-owner-group -Znone --build "$tree" "$system/postgresql-$1.deb" >/dev/null
    rm -rf "$tree"
}

inside() { chroot "$system" /usr/bin/env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin LC_ALL=C.UTF-8 "$@"; }
as_postgres() { # VERSION COMMAND…
    inside setpriv --reuid=postgres --regid=postgres --clear-groups env PATH="/usr/lib/postgresql/$1/bin:/usr/bin:/bin" "${@:2}"
}
run_script() { # VERSION SCRIPT NAME: runs tests/SCRIPT on a new server.
    inside install -d -o postgres "/srv/$1/$3"
    try_script "$ROOT/tests/$2" "/srv/$1/$3" as_postgres "$1"
}

for version in "${versions[@]}"; do
    "$ROOT/ops/package/package.sh" "$version" | grep '\.deb$' | xargs cp --target-directory "$system"
    server_package "$version"
done
install_them() { (cd "$system" && inside dpkg -i ./*.deb) >"$OUT/dpkg.log" 2>&1 || { cat "$OUT/dpkg.log" >&2; exit 1; }; }
install_them
inside getent passwd _coldfront >/dev/null
inside useradd --system postgres
for version in "${versions[@]}"; do
    run_script "$version" smoke.sql smoke
    echo "package: PostgreSQL $version in Debian creates, changes and reads cold tables"
    run_script "$version" main_job.sql packages
    echo "package: PostgreSQL $version runs the main job from the packages"
done

echo '# changed' >>"$system/etc/coldfront/coldfront.toml"
install_them
tail -1 "$system/etc/coldfront/coldfront.toml" | grep -qx '# changed' || { echo "an upgrade changed the configuration" >&2; exit 1; }
grep -q 'ALTER EXTENSION coldfront UPDATE' "$OUT/dpkg.log" || { echo "the upgrade did not mention ALTER EXTENSION" >&2; exit 1; }
version=${versions[0]}
extension=$system/tmp/extension
dpkg-deb --extract "$system/postgresql-$version-coldfront"_*.deb "$extension"
rm "$system"/*.deb

ours=("${versions[@]/%/-coldfront}")
inside dpkg --purge "${ours[@]/#/postgresql-}" coldfront >>"$OUT/dpkg.log" 2>&1
left=$(cd "$system" && find usr etc var/lib -name '*coldfront*' -not -path 'var/lib/dpkg/*')
[ -z "$left" ] || { echo "files remain after the purge: $left" >&2; exit 1; }
echo "package: upgraded and purged"

# The rest follows "Install the programs with Cargo" in docs/guides/install.md. Only the extension comes from a package.
cargo_root=$(mktemp -d "${TMPDIR:-/var/tmp}/coldfront-cargo.XXXXXX")
trap 'rm -rf "$cargo_root"; leave' EXIT
commit=$("$ROOT/ops/package/cargo-install.sh" "$cargo_root")

server=usr/lib/postgresql/$version share=usr/share/postgresql/$version
install -m 644 "$extension/$server/lib/coldfront.so" "$system/$server/lib"
install -m 644 "$extension/$share"/extension/coldfront* "$system/$share/extension"
rm -r "$extension"
install -m 755 "$cargo_root"/bin/coldfront-{engine,archiver,compactor} "$system/$server/bin"
install -D -m 644 "$cargo_root/lib/libduckdb.so" "$system/$server/bin/../lib/libduckdb.so"
install -d "$system/$share/coldfront/duckdb"
cp -rL --remove-destination --no-preserve=mode "$LOCAL"/duckdb/extensions/* "$system/$share/coldfront/duckdb"

# The job needs all three programs, so if the system has no other copy of them, Cargo's are the ones that run.
for program in coldfront-{engine,archiver,compactor}; do
    copies=$(cd "$system" && find . -xdev -name "$program")
    [ "$copies" = "./$server/bin/$program" ] && cmp -s "$system/$copies" "$cargo_root/bin/$program" ||
        { echo "the system must have only Cargo's $program, but has: $copies" >&2; exit 1; }
done
run_script "$version" main_job.sql cargo
echo "package: PostgreSQL $version runs the main job with the programs from cargo install --git, at commit $commit"
