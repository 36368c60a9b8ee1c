#!/usr/bin/env bash
# Prints the path of a tar archive with the source of PostgreSQL 18. That is PG_SOURCE if it is set, and otherwise the
# archive of Debian's unstable release, which is fetched once.
set -euo pipefail
# shellcheck source=ops/dev/env.sh
source "$(dirname "$0")/env.sh"
# shellcheck source=ops/dev/packages.sh
source "$ROOT/ops/dev/packages.sh"

archive=${PG_SOURCE:-$DOWNLOADS/postgresql-source-$PG_VERSION.tar.bz2}
if [ -z "${PG_SOURCE:-}" ] && [ ! -f "$archive" ]; then
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    (cd "$work" && fetch_debian_source postgresql-18 unstable) >&2 ||
        die "could not fetch the source; set PG_SOURCE to a tar archive of PostgreSQL 18"
    mkdir -p "$DOWNLOADS"
    mv "$work"/postgresql-18_*.orig.tar.*z2 "$archive"
fi
readlink -e "$archive"
