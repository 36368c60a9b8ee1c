#!/usr/bin/env bash
# configure.sh ROOT VARIABLES adapts the result of system.sh to emulation, and adds the units that the tests need. All
# services get the environment variables in the file VARIABLES.
set -euo pipefail
umask 022
root=${1:?usage: configure.sh ROOT VARIABLES} variables=${2:?usage: configure.sh ROOT VARIABLES}
here=$(dirname "$0")

echo guest >"$root/etc/hostname"
echo '127.0.0.1 localhost guest' >"$root/etc/hosts"
: >"$root/etc/resolv.conf"
install -m 755 "$here/agent.sh" "$root/usr/local/sbin/guest-agent"
install -m 644 "$here"/units/* "$root/etc/systemd/system"
mkdir -p "$root"/etc/{docker,systemd/system.conf.d}
# The time limit allows for emulation. Debian's clusters do not inherit the environment of their unit.
printf '%s\n' '[Manager]' DefaultTimeoutStartSec=10min "DefaultEnvironment=$(xargs <"$variables")" >"$root/etc/systemd/system.conf.d/guest.conf"
sed "s/=\(.*\)/ = '\1'/" "$variables" >"$root/etc/postgresql/18/main/environment"
# The other image store compresses each layer, which takes minutes under emulation.
echo '{"features": {"containerd-snapshotter": false}}' >"$root/etc/docker/daemon.json"

chroot "$root" systemctl enable guest-{agent,credentials,share}.service
chroot "$root" systemctl disable {containerd,docker}.service
# The tests need none of these, and they would more than double the time of a boot.
chroot "$root" systemctl mask {apt-daily,apt-daily-upgrade,dpkg-db-backup,e2scrub_all,fstrim}.timer \
    {getty@,serial-getty@,modprobe@,getty-static,e2scrub_reap,ldconfig}.service \
    systemd-{binfmt,firstboot,hwdb-update,journal-catalog-update,logind,udev-trigger,udevd}.service \
    systemd-logind-varlink.socket sys-kernel-{config,debug,tracing}.mount
