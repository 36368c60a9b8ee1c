# Creates a fresh Debian system in $system, and removes it on exit. The tests of the packages source this file, and define
# `bindir VERSION`, which prints the directory of PostgreSQL's programs.
# shellcheck source=ops/dev/env.sh
source "$(dirname "$0")/../dev/env.sh"
# shellcheck source=ops/dev/try.sh
source "$ROOT/ops/dev/try.sh"
need_deps
[ "$(id -u)" = 0 ] || { echo "this test must run as root to create a Debian system" >&2; exit 1; }
command -v debootstrap >/dev/null || { apt-get update -q && apt-get install -y -q debootstrap; } >/dev/null

OUT=${OUT:-$LOCAL/package}
# The name of the cached system depends on its packages.
included=ca-certificates,libxml2,libgssapi-krb5-2,libreadline8,libzstd1,liblz4-1,libssl3,tzdata,postgresql-common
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

# copy_server VERSION ROOT SERVER SHARE: copies PostgreSQL from .local/ without ColdFront. It looks for its files under its
# original prefix, so that path becomes a link to the new one.
copy_server() {
    local from=$LOCAL/pg$1
    mkdir -p "$2/$3" "$2/$4" "$2/$LOCAL"
    tar --directory "$from" --exclude='*coldfront*' --exclude='libduckdb.so' --exclude='*.a' --create bin lib | tar --directory "$2/$3" --extract
    tar --directory "$from/share" --exclude='*coldfront*' --create . | tar --directory "$2/$4" --extract
    [ -e "$2/$3/share" ] || ln -s "/$4" "$2/$3/share"
    ln -s "/$3" "$2/$from"
}

# add_packages FORMAT VERSION: puts the packages in the system's root. PACKAGES names a directory of finished ones.
add_packages() {
    if [ -n "${PACKAGES:-}" ]; then
        cp "$PACKAGES"/*."$1" "$system"
    else
        OUT=$system FORMATS=$1 COMPRESSION=none "$ROOT/ops/package/package.sh" "$2" >/dev/null
    fi
}

fail() {
    echo "package: $*" >&2
    exit 1
}
inside() { chroot "$system" /usr/bin/env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin LC_ALL=C.UTF-8 DEBIAN_FRONTEND=noninteractive "$@"; }
as_postgres() { # VERSION COMMAND…
    inside setpriv --reuid=postgres --regid=postgres --clear-groups env PATH="$(bindir "$1"):/usr/bin:/bin" "${@:2}"
}
run_script() { # VERSION SCRIPT NAME: runs tests/SCRIPT on a new server.
    inside install -d -o postgres "/srv/$1/$3"
    try_script "$ROOT/tests/$2" "/srv/$1/$3" as_postgres "$1"
}
