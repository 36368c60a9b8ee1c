#!/usr/bin/env bash
# assertion-server.sh [DIRECTORY] creates an installation like .local/pg18 whose server is built with assertions and with
# support for Valgrind, and installs the current build in it. The default directory is .local/pg18-assertions.
#
# The source is that of Debian's unstable release, unless PG_SOURCE names a tar archive of PostgreSQL 18. The server is
# built once, which takes about four minutes on two cores. All other programs and modules are those of .local/pg18.
set -euo pipefail
umask 022
# shellcheck source=ops/dev/env.sh
source "$(dirname "$0")/env.sh"
# shellcheck source=ops/dev/packages.sh
source "$ROOT/ops/dev/packages.sh"
need_deps

home=${1:-$LOCAL/pg18-assertions}
# The libraries of the SDK are those that the other modules of the installation expect, such as its version of ICU.
sdk=$(dirname "$(dirname "$PGRX_PG_CONFIG_PATH")")

# edit FILE SCRIPT: applies a sed script, which must change the file.
edit() {
    sed "$2" "$1" >"$1.new"
    ! cmp -s "$1" "$1.new" || die "$1 has changed in this release of PostgreSQL; update $0"
    mv "$1.new" "$1"
}

adapt_source() {
    # These two assertions also fail on heap tables without the extension: the first for a row comparison that begins
    # with NULL on a descending index, and the second for a subtransaction that is rolled back during COMMIT.
    edit src/backend/access/nbtree/nbtpreprocesskeys.c '/Assert(subkey->sk_strategy == skey->sk_strategy);/d'
    edit src/backend/access/transam/xact.c \
        '/^RollbackAndReleaseCurrentSubTransaction/,/^}/s/Assert(s->blockState == TBLOCK_SUBINPROGRESS ||/(void) (/'
    # Many tests kill servers or never look at their workers, so a failed assertion is also recorded outside of the server.
    edit src/backend/utils/error/assert.c '/Usually this shouldn.t be needed/i\
	if (getenv("COLDFRONT_ASSERTIONS_LOG"))\
	{\
		FILE *log = fopen(getenv("COLDFRONT_ASSERTIONS_LOG"), "a");\
\
		if (log)\
		{\
			void *frames[30];\
\
			fprintf(log, "failed Assert(%s) at %s:%d in %s\\n", conditionName, fileName, lineNumber, getcwd(NULL, 0));\
			fflush(log);\
			backtrace_symbols_fd(frames, backtrace(frames, lengthof(frames)), fileno(log));\
			fclose(log);\
		}\
	}'
}

build_server() {
    mkdir source
    tar -xf "$("$ROOT/ops/dev/postgres-source.sh")" -C source --strip-components=1 --no-same-owner
    cd source
    adapt_source
    # A prefix with this name has the layout of the installation, in which the server finds its files relative to itself.
    ./configure --prefix=/usr/local/pgsql --enable-cassert --without-readline --without-zlib \
        --with-gssapi --with-icu --with-libxml --with-lz4 --with-ssl=openssl --with-zstd \
        --with-includes="$sdk/include" --with-libraries="$sdk/lib" \
        PKG_CONFIG_PATH="$sdk/lib/pkgconfig" CFLAGS='-O1 -g1' CPPFLAGS=-DUSE_VALGRIND LDFLAGS="-Wl,-rpath,$sdk/lib"
    # The variables of a calling make would keep this one from generating its headers.
    unset MAKEFLAGS MAKELEVEL MFLAGS
    # PostgreSQL's makefiles would pass this variable to the compiler.
    unset PROFILE
    make -C src/backend generated-headers
    for directory in src/port src/common src/backend src/pl/plpgsql/src; do
        make -j"$(nproc)" -C $directory
    done
    mkdir -p "$built.new"
    cp src/backend/postgres src/pl/plpgsql/src/plpgsql.so src/tools/valgrind.supp "$built.new"
    build_other_layout
    mv -T "$built.new" "$built"
}

# Imitates a minor release that has moved the link of the reorder buffer's entries, which extension/src/pg/reorder_buffer.rs
# follows. With this distance, code that did not notice would free a wrong address.
build_other_layout() {
    edit src/include/replication/reorderbuffer.h '/}\s*tuplecid;/i uint64 added[2];'
    make -C src/backend/replication/logical clean
    rm src/backend/postgres
    make -j"$(nproc)" -C src/backend/replication/logical
    make -j"$(nproc)" -C src/backend
    cp src/backend/postgres "$built.new/postgres-other-layout"
}

# The server is built again only if its recipe changes.
built=$CACHE/sdk/assertions-$({ declare -f adapt_source build_server build_other_layout && echo "$PG_VERSION ${PG_SOURCE:-}"; } | sha256sum | cut -c1-12)
wanted=()
for program in bison flex pkg-config valgrind; do
    command -v $program >/dev/null || wanted+=("$program")
done
[ -d /usr/include/libxml2 ] || wanted+=(libxml2-dev)
install_packages "${wanted[@]}"

if [ ! -d "$built" ]; then
    say "building PostgreSQL 18 with assertions; see $LOCAL/assertions-build.log"
    rm -rf "$built.work"
    mkdir "$built.work"
    trap 'echo "the build in $built.work failed" >&2' EXIT
    (cd "$built.work"; build_server) >"$LOCAL/assertions-build.log" 2>&1
    trap - EXIT
    rm -rf "$built.work"
fi

rm -rf "$home"
PYTHONPATH=$ROOT/tests/lib "$LOCAL/venv/bin/python" -c \
    'import sys, pathlib, moved_postgres; moved_postgres.install(pathlib.Path(sys.argv[1]).resolve())' "$home"
install -m 755 "$built/postgres" "$built/postgres-other-layout" "$home/bin/"
install -m 755 "$built/plpgsql.so" "$home/lib/plpgsql.so"
ln -s "$PG_HOME/include" "$home/include"
ln -s zoneinfo "$home/share/timezone"
install -m 644 "$built/valgrind.supp" "$home/share/valgrind.supp"
"$ROOT/ops/dev/install.sh" "$home" >/dev/null
