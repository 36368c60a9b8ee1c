#!/usr/bin/env bash
# package.sh [18|17|16] builds packages from the tree of tree.sh, and prints their file names. One package has the
# programs, which all server versions share, and another has the extension. ops/dev/smoke.sh builds and tests the library
# for versions other than 18, unless INSTALLED names an installation that has it.
#
#   FORMATS       any of tar, deb, rpm and symbols, which adds debug packages to deb and rpm; the default is all but rpm
#   COMPRESSION   none, fast or best; the default is best with PROFILE=release, and otherwise none
#   PORTABLE      no accepts binaries that Enterprise Linux 9 cannot run; the default is yes with PROFILE=release
set -euo pipefail
umask 022
# shellcheck source=ops/dev/env.sh
source "$(dirname "$0")/../dev/env.sh"
need_deps
HERE=$ROOT/ops/package

fail() {
    echo "package: $*" >&2
    exit 1
}
wants() { [[ " $FORMATS " = *" $1 "* ]]; }

FORMATS=${FORMATS:-tar deb symbols}
[ "$PROFILE" != release ] || : "${COMPRESSION:=best}" "${PORTABLE:=yes}"
for format in $FORMATS; do
    [[ $format =~ ^(tar|deb|rpm|symbols)$ ]] || fail "FORMATS may contain tar, deb, rpm and symbols, not '$format'"
done
! wants rpm || command -v rpmbuild >/dev/null || fail "rpmbuild is missing; install the package rpm on Debian, or rpm-build on Enterprise Linux"
case ${COMPRESSION:-none} in
none) compress=(cat) suffix=tar rpm_payload=w.ufdio ;;
fast) compress=(gzip -1n) suffix=tar.gz rpm_payload=w1.zstdio ;;
# The programs share most of their code, and each DuckDB extension repeats much of libduckdb.so. Only one stream whose
# dictionary spans several files finds those repeats.
best) compress=(xz --threads=1 --lzma2=preset=9,dict=192MiB,pb=0) suffix=tar.xz rpm_payload=w9.xzdio ;;
*) fail "COMPRESSION must be none, fast or best, not '$COMPRESSION'" ;;
esac

postgresql=${1:-18}
version=$(extension_version)
if [ "$postgresql" != 18 ] && [ -z "${INSTALLED:-}" ]; then
    "$ROOT/ops/dev/smoke.sh" "$postgresql" >&2
    LIBRARY=$CARGO_TARGET_DIR/pg$postgresql/$PROFILE/libcoldfront.so
fi
export INSTALLED=${INSTALLED:-$PG_HOME}
export LIBRARY=${LIBRARY:-$INSTALLED/lib/coldfront.so}

OUT=$(realpath --canonicalize-missing "${OUT:-$LOCAL/package}")
mkdir -p "$OUT"
work=$(mktemp -d "$OUT/work.XXXXXX")
trap 'rm -rf "$work"' EXIT
tree=$work/coldfront-$version
"$HERE/tree.sh" "$tree"
binaries=("$tree"/{bin/*,lib/*,share/coldfront/duckdb/*/*/*})
[ "${PORTABLE:-no}" = no ] || "$HERE/portable.sh" "${binaries[@]}" ||
    fail "build on Debian 12, or set PORTABLE=no to make packages for systems as new as this one"

put() { # DIRECTORY FROM…: links files of the tree into the directory.
    mkdir -p "$1"
    cp --archive --link --target-directory "$@"
}
link() { # ROOT TARGET PLACE
    mkdir -p "$(dirname "$1/$3")"
    ln --symbolic --relative "$1/$2" "$1/$3"
}
pack() { # DIRECTORY MEMBER: writes a compressed archive. Sorting by name keeps similar binaries together.
    tar --format=gnu --owner=root:0 --group=root:0 --sort=name --hard-dereference --create --directory "$@" | "${compress[@]}"
}
# publish FILE PATTERN: replaces all versions of a finished package, because docker/Dockerfile selects them by a pattern.
publish() {
    find "$OUT" -maxdepth 1 -name "$2" -delete
    mv "$1" "$OUT"
    echo "$OUT/${1##*/}"
}

add_drop_in() { # ROOT UNIT: UNIT runs PostgreSQL.
    install -D -m 644 --target-directory "$1/usr/lib/systemd/system/$2.service.d" "$ROOT/ops/systemd/postgresql@.service.d/coldfront.conf"
}

stage_programs() { # ROOT
    local program examples=$tree/share/doc/coldfront/examples
    put "$1/usr/lib/coldfront" "$tree/bin" "$tree/share/coldfront/duckdb"
    put "$1/usr/lib/coldfront/lib" "$tree/lib/libduckdb.so"
    for program in bin/coldfront-{engine,archiver,compactor,endpoint}; do
        link "$1" usr/lib/coldfront/$program usr/$program
    done
    put "$1/usr/share" "$tree/share/doc"
    install -D -m 644 --target-directory "$1/usr/lib/systemd/system" "$examples"/*.service
    add_drop_in "$1" patroni
    install -D -m 644 --target-directory "$1/etc/coldfront" "$examples/coldfront.toml"
}

stage_extension() { # ROOT SERVER SHARE: SERVER is the directory above PostgreSQL's bin and lib.
    local program
    put "$1/$2/lib" "$tree/lib/coldfront.so"
    put "$1/$3" "$tree/share/extension"
    for program in bin/coldfront-{engine,archiver,compactor,endpoint}; do
        link "$1" usr/lib/coldfront/$program "$2/$program"
    done
    link "$1" usr/lib/coldfront/duckdb "$3/coldfront/duckdb"
}

stage_symbols() { # ROOT BINARY…: debuggers and Rust's backtraces find these files by the build ID.
    local binary id file
    for binary in "${@:2}"; do
        id=$(LC_ALL=C readelf --notes "$binary" | sed -n 's/.*Build ID: //p')
        [ -n "$id" ] || fail "$binary has no build ID; link it with --build-id, or omit symbols from FORMATS"
        file=$1/usr/lib/debug/.build-id/${id:0:2}/${id:2}.debug
        mkdir -p "${file%/*}"
        "$OBJCOPY" --only-keep-debug "$binary" "$file"
        chmod 644 "$file"
    done
}

# deb ROOT KIND NAME: KIND is a directory of control files. This uses ar, because dpkg-deb cannot set the dictionary size.
deb() {
    local parts=$1.parts part name file
    mkdir -p "$parts/control"
    for part in "$HERE/$2"/*; do
        sed -e "s/@NAME@/$3/g; s/@VERSION@/$version-1/g; s/@POSTGRESQL@/$postgresql/g; s/@ARCH@/$ARCH/" \
            -e "s/@SIZE@/$(du -sk "$1" | cut -f1)/; s/@LIBRARIES@/$libraries/" "$part" >"$parts/control/${part##*/}"
        [[ ${part##*/} =~ ^(control|conffiles)$ ]] || chmod 755 "$parts/control/${part##*/}"
    done
    [ ! -d "$1/etc" ] || find "$1/etc" -type f -printf '/etc/%P\n' | sort >>"$parts/control/conffiles"
    echo 2.0 >"$parts/debian-binary"
    tar --format=gnu --owner=root:0 --group=root:0 --create --gzip --file "$parts/control.tar.gz" --directory "$parts/control" .
    pack "$1" . >"$parts/data.$suffix"
    name=$(sed -n 's/^Package: //p' "$parts/control/control")
    file=$work/${name}_$version-1_$ARCH.deb
    ar qcSD "$file" "$parts"/{debian-binary,control.tar.gz,data.$suffix}
    rm -r "$parts"
    publish "$file" "${name}_*_$ARCH.deb"
}

build_debs() {
    local extension=postgresql-$postgresql-coldfront glibc libraries
    glibc=$(readelf --wide --version-info "${binaries[@]}" | grep -o 'GLIBC_2\.[0-9]*' | sort --unique --version-sort | tail -1)
    libraries="libc6 (>= ${glibc#GLIBC_}), libgcc-s1, libstdc++6 (>= 11)"
    stage_programs "$work/programs"
    add_drop_in "$work/programs" postgresql@
    deb "$work/programs" coldfront coldfront
    stage_extension "$work/extension" "usr/lib/postgresql/$postgresql" "usr/share/postgresql/$postgresql"
    link "$work/extension" usr/share/doc/coldfront "usr/share/doc/$extension"
    deb "$work/extension" postgresql "$extension"
    if wants symbols; then
        deb "$work/programs-symbols" symbols coldfront
        deb "$work/extension-symbols" symbols "$extension"
    fi
}

build_rpms() {
    local root=$work/rpm kind file name options=()
    stage_programs "$root"
    put "$root/usr/share/licenses/coldfront" "$tree/share/doc/coldfront/copyright"
    add_drop_in "$root" "postgresql-$postgresql"
    stage_extension "$root" "usr/pgsql-$postgresql" "usr/pgsql-$postgresql/share"
    if wants symbols; then
        options=(--with symbols)
        for kind in programs extension; do
            put "$root" "$work/$kind-symbols/usr"
            find "$work/$kind-symbols" -type f -printf '/%P\n' >"$work/$kind-symbols.list"
        done
    fi
    rpmbuild -bb --quiet --target "$MACHINE-linux" "${options[@]}" --define "_topdir $work" --define "_binary_payload $rpm_payload" \
        --define "coldfront_version $version" --define "postgresql $postgresql" "$HERE/coldfront.spec" >&2
    for file in "$work/RPMS/$MACHINE"/*.rpm; do
        name=${file##*/}
        publish "$file" "${name%-*-*}-[0-9]*.$MACHINE.rpm"
    done
}

if wants tar; then
    platform=postgresql-$postgresql-linux-$MACHINE
    pack "$work" "${tree##*/}" >"$tree-$platform.$suffix"
    publish "$tree-$platform.$suffix" "coldfront-*-$platform.tar*"
fi
if wants symbols; then
    stage_symbols "$work/programs-symbols" "$INSTALLED"/bin/coldfront-{engine,archiver,compactor,endpoint}
    stage_symbols "$work/extension-symbols" "$LIBRARY"
fi
if wants deb; then build_debs; fi
if wants rpm; then build_rpms; fi
