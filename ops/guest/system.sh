#!/usr/bin/env bash
# system.sh DIRECTORY installs a Debian system with systemd, Docker, Compose and Debian's own PostgreSQL 18 in
# DIRECTORY/root. Beside it, it puts the kernel, the initrd, and container.tar, which is the same system with only
# PostgreSQL. build.sh runs this in a mount namespace of its own.
set -euo pipefail
umask 022
home=${1:?usage: system.sh DIRECTORY}
root=$home/root
# This is the first release of Debian that has postgresql-18.
RELEASE=forky

inside() { chroot "$root" /usr/bin/env -i PATH=/usr/sbin:/usr/bin LC_ALL=C.UTF-8 DEBIAN_FRONTEND=noninteractive "$@"; }
add() {
    inside apt-get install --yes --quiet --no-install-recommends -o Dpkg::Options::=--force-unsafe-io "$@"
    inside apt-get clean
}

mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI)' | grep '/debian/$' | sed -n 1p) ||
    { echo "guest: found no Debian mirror; run apt-get update" >&2; exit 1; }
mkdir -p "$home"
# An older debootstrap does not know the release by name.
debootstrap --variant=minbase $RELEASE "$root" "$mirror" /usr/share/debootstrap/scripts/sid

mount -t proc proc "$root/proc"
# initdb chooses System V for dynamic shared memory if this is missing.
mkdir -p "$root/dev/shm"
mount -t tmpfs tmpfs "$root/dev/shm"
# No service may start on the host.
printf '%s\n' '#!/bin/sh' 'exit 101' >"$root/usr/sbin/policy-rc.d"
chmod 755 "$root/usr/sbin/policy-rc.d"

# The guest has no network, so this includes what docker/Dockerfile installs, and apt is left without sources.
add postgresql-18 ca-certificates tini e2fsprogs
tar --directory "$root" --one-file-system --create --file "$home/container.tar" \
    --exclude={./etc/postgresql/18,./var/lib/postgresql/18,./etc/apt/sources.list} \
    --exclude={./var/lib/apt/lists,./var/cache/apt,./usr/share/{doc,i18n,info,locale,man}}/'*' .

add systemd-sysv dbus kmod tiny-initramfs linux-image-cloud-amd64 procps curl iptables docker.io docker-cli docker-buildx docker-compose
rm -r "$root"/{usr/sbin/policy-rc.d,etc/apt/sources.list,var/lib/apt/lists/*}

inside mktirfs -o /initrd -m no -M no --include-modules=virtio_blk "$(ls "$root/usr/lib/modules")"
mv "$root/initrd" "$home/initrd"
cp "$root"/boot/vmlinuz-* "$home/kernel"
