#!/usr/bin/env bash
# test-rpm.sh [18|17|16] installs the RPMs beside a server in PGDG's layout, as root, and runs tests/smoke.sql and
# tests/main_job.sql. The system is Debian, with its C and C++ libraries replaced by the versions of Enterprise Linux 9.
set -euo pipefail
bindir() { echo "/usr/pgsql-$1/bin"; }
# shellcheck source=ops/package/system.sh
source "$(dirname "$0")/system.sh"
# shellcheck source=ops/dev/packages.sh
source "$ROOT/ops/dev/packages.sh"
command -v rpmbuild >/dev/null || install_packages rpm
version=${1:-18}

downgrade_libraries() {
    local from=$CACHE/sdk/enterprise-linux-9
    [ -e "$from/lib/libstdc++.so.6" ] || conda_packages "$from" "sysroot_linux-${MACHINE#x86_}=2.34" libstdcxx-ng=11.2 libgcc-ng=11.2
    cp --remove-destination "$from"/lib/{libstdc++.so.6,libgcc_s.so.1} \
        "$from/$MACHINE-conda-linux-gnu"/sysroot/lib64/{ld-linux*,lib{c,m,dl,pthread,resolv,rt}.so.?} "$system/usr/lib/$MACHINE-linux-gnu"
    cp --remove-destination "$from/$MACHINE-conda-linux-gnu"/sysroot/usr/bin/{getconf,locale} "$system/usr/bin"
    [ "$(inside getconf GNU_LIBC_VERSION)" = "glibc 2.34" ] || fail "the system still uses its own C library"
}
# The RPM database does not know Debian's packages.
rpm() { command rpm --root "$system" --nodeps "$@"; }

add_packages rpm "$version"
copy_server "$version" "$system" "usr/pgsql-$version" "usr/pgsql-$version/share"
rpm --install "$system"/*.rpm
inside getent passwd _coldfront >/dev/null
rpm --verify --all
rpm_notices=$(command rpm --root "$system" --query --licensefiles coldfront)
grep -q "^DuckDB " "$system$rpm_notices" || fail "the RPM has no license notices"
for unit in "postgresql-$version" patroni; do
    grep -qx OOMPolicy=continue "$system/usr/lib/systemd/system/$unit.service.d/coldfront.conf" || fail "$unit.service has no drop-in"
done

echo '# changed' >>"$system/etc/coldfront/coldfront.toml"
rpm --reinstall "$system"/*.rpm | grep 'ALTER EXTENSION coldfront UPDATE' >/dev/null || fail "the upgrade did not mention ALTER EXTENSION"
grep -qx '# changed' "$system/etc/coldfront/coldfront.toml" || fail "an upgrade changed the configuration"
sed -i '$d' "$system/etc/coldfront/coldfront.toml"

downgrade_libraries
run_script "$version" smoke.sql smoke
run_script "$version" main_job.sql packages
echo "package: PostgreSQL $version runs the smoke test and the main job from the RPMs, with glibc 2.34"

mapfile -t installed < <(command rpm --root "$system" --query --all)
rpm --erase "${installed[@]}"
left=$(cd "$system" && find usr etc -name '*coldfront*')
[ -z "$left" ] || fail "files remain after the removal: $left"
echo "package: the RPMs were installed, reinstalled and removed"
