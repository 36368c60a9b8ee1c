#!/usr/bin/env bash
# Tests the Debian packages in a fresh system, as root. It follows the guides to a tiered table, runs tests/smoke.sql and
# tests/main_job.sql, and upgrades and purges the packages. Unless PACKAGES names a directory of finished packages, it
# then runs the main job again, with the programs that `cargo install --git` builds from the last commit.
# CARGO_INSTALL=debug leaves those programs unoptimized, whatever the PROFILE of the packages.
# `test.sh 18 17 16` installs three PostgreSQL versions side by side, and uses the first for the guides and for Cargo.
set -euo pipefail
bindir() { echo "/usr/lib/postgresql/$1/bin"; }
# shellcheck source=ops/package/system.sh
source "$(dirname "$0")/system.sh"
versions=("${@:-18}")

install_server() { # VERSION: Debian 12 has none of the versions, so its package is made here.
    local tree=$system/postgres
    copy_server "$1" "$tree" "usr/lib/postgresql/$1" "usr/share/postgresql/$1"
    mkdir "$tree/DEBIAN"
    printf '%s\n' "Package: postgresql-$1" "Version: $1" "Architecture: $ARCH" 'Maintainer: none <none@localhost>' "Description: PostgreSQL $1, for a test" >"$tree/DEBIAN/control"
    dpkg-deb --root-owner-group -Znone --build "$tree" "$tree.deb" >/dev/null
    inside dpkg -i /postgres.deb >/dev/null
    rm -r "$tree" "$tree.deb"
}

code() { # GUIDE HEADING LANGUAGE: prints the section's code blocks.
    sed -n "/^## $2\$/,/^## /p" "$ROOT/docs/guides/$1" | sed -n '/^```'"$3"'$/,/^```$/{/^```/!p}'
}

follow_guides() { # VERSION: all of ColdFront's settings keep their defaults.
    local started=$SECONDS psql=(as_postgres "$1" psql -qXAt -v ON_ERROR_STOP=1 -h /run/postgresql)
    inside pg_createcluster "$1" main --datadir "/srv/$1/guides/data" -o listen_addresses= -o unix_socket_directories=/run/postgresql --start >/dev/null
    inside sh -ec "$(code install.md 'Debian packages' sh | sed -n "/^apt-get/s/-18-/-$1-/p")" >"$OUT/apt.log" 2>&1 ||
        fail "the installation failed; see $OUT/apt.log"
    code install.md 'Configure the server' ini >>"$system/etc/postgresql/$1/main/postgresql.conf"
    inside pg_ctlcluster "$1" main restart
    { code install.md 'Configure the server' sql && code tiering.md Start sql; } | "${psql[@]}" >/dev/null
    until [ "$("${psql[@]}" -c "SELECT phase = 'done' AND rows_moved > 0 FROM coldfront.tiering_progress")" = t ]; do
        ((SECONDS - started < 300)) || fail "the guides did not lead to a tiered table in five minutes"
        sleep 1
    done
    echo "package: the guides lead to a tiered table with cold rows in $((SECONDS - started)) s"
    [ -n "$(find "$system/srv/$1/guides/data/coldfront/warehouse" -name '*.parquet')" ] || fail "the default warehouse is empty"
    inside pg_dropcluster --stop "$1" main
}

for version in "${versions[@]}"; do
    add_packages deb "$version"
    install_server "$version"
done
follow_guides "${versions[0]}"
install_them() { (cd "$system" && inside dpkg -i ./*.deb) >"$OUT/dpkg.log" 2>&1 || { cat "$OUT/dpkg.log" >&2; exit 1; }; }
install_them
inside getent passwd _coldfront >/dev/null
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

inside apt-get purge --yes coldfront >>"$OUT/dpkg.log" 2>&1
left=$(cd "$system" && find usr etc var/lib -name '*coldfront*' -not -path 'var/lib/dpkg/*')
[ -z "$left" ] || { echo "files remain after the purge: $left" >&2; exit 1; }
echo "package: upgraded and purged"
[ -z "${PACKAGES:-}" ] || exit 0

# The rest follows "Install the programs with Cargo" in docs/guides/install.md. Only the extension comes from a package.
cargo_root=$(mktemp -d "${TMPDIR:-/var/tmp}/coldfront-cargo.XXXXXX")
trap 'rm -rf "$cargo_root"; leave' EXIT
commit=$(PROFILE=${CARGO_INSTALL:-$PROFILE} "$ROOT/ops/package/cargo-install.sh" "$cargo_root")

server=usr/lib/postgresql/$version share=usr/share/postgresql/$version
install -m 644 "$extension/$server/lib/coldfront.so" "$system/$server/lib"
install -m 644 "$extension/$share"/extension/coldfront* "$system/$share/extension"
rm -r "$extension"
install -m 755 "$cargo_root"/bin/coldfront-{engine,archiver,compactor,endpoint} "$system/$server/bin"
install -D -m 644 "$cargo_root/lib/libduckdb.so" "$system/$server/bin/../lib/libduckdb.so"
install -d "$system/$share/coldfront/duckdb"
cp -rL --remove-destination --no-preserve=mode "$LOCAL"/duckdb/extensions/* "$system/$share/coldfront/duckdb"

# If the system has no other copy of the programs, Cargo's are the ones that run the job.
for program in coldfront-{engine,archiver,compactor,endpoint}; do
    copies=$(cd "$system" && find . -xdev -name "$program")
    [ "$copies" = "./$server/bin/$program" ] && cmp -s "$system/$copies" "$cargo_root/bin/$program" ||
        { echo "the system must have only Cargo's $program, but has: $copies" >&2; exit 1; }
done
run_script "$version" main_job.sql cargo
echo "package: PostgreSQL $version runs the main job with the programs from cargo install --git, at commit $commit"
