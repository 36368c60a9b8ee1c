#!/usr/bin/env bash
# Imports a fresh Debian system with the PostgreSQL of .local/ as the image debian-postgresql. build.sh runs this.
set -euo pipefail
# shellcheck source=ops/package/system.sh
source "$(dirname "$0")/../package/system.sh"

tree=$system/postgres
copy_server 18 "$tree" usr/lib/postgresql/18 usr/share/postgresql/18
mkdir "$tree/DEBIAN"
printf '%s\n' 'Package: postgresql-18' 'Version: 18' "Architecture: $ARCH" 'Maintainer: none <none@localhost>' 'Description: PostgreSQL, for a test' >"$tree/DEBIAN/control"
dpkg-deb --root-owner-group -Znone --build "$tree" "$tree.deb"
inside dpkg --install /postgres.deb
rm -rf "$tree" "$tree.deb" "$system"/var/cache/apt/archives/*.deb

container=$(buildah from scratch)
cp -a --one-file-system "$system/." "$(buildah mount "$container")"
buildah commit --rm "$container" debian-postgresql
