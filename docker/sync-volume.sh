#!/usr/bin/env bash
# sync-volume.sh DIRECTORY makes every later write below that directory synchronous, or fails. compose.yml runs it on the
# volume of SeaweedFS, unless LAKE_SYNC is off.
#
# PostgreSQL removes its copy of a row once the lake has acknowledged it. SeaweedFS has no option that is enough for
# that: its fsync covers the content of an object, but not the filer's database, which has the object's name and the
# Iceberg catalog. It does write all of these to their files before it answers, so the kernel can sync them instead.
set -euo pipefail
directory=${1:?usage: sync-volume.sh DIRECTORY}

if [ "${LAKE_SYNC:-on}" = off ]; then
    echo "coldfront: LAKE_SYNC is off, so a power failure can lose rows that have moved to the lake" >&2
    exit 0
fi

# A running store can remove a file during the walk, so the probe decides instead of this status.
chattr -R +S "$directory" || true
probe=$(mktemp "$directory/.sync-probe.XXXXXX")
attributes=$(lsattr "$probe" || true)
rm "$probe"
if [[ ${attributes%% *} != *S* ]]; then
    echo "coldfront: could not make the writes to the lake's volume synchronous, so a power failure could lose rows." \
        "Put the volume on ext4 or XFS, or set LAKE_SYNC=off for a trial." >&2
    exit 1
fi
sync --file-system "$directory"
