#!/usr/bin/env bash
# portable.sh FILE… fails if a binary needs a library or a symbol version that a minimal Enterprise Linux 9 lacks.
set -euo pipefail
export LC_ALL=C

# These are the versions of glibc 2.34 and GCC 11.
declare -A NEWEST=([GLIBC]=2.34 [GLIBCXX]=3.4.29 [CXXABI]=1.3.13 [GCC]=11.0)

is_available() { # LIBRARY or VERSION
    case $1 in
    lib[cm].so.6 | libdl.so.2 | libpthread.so.0 | librt.so.1 | ld-linux-* | libstdc++.so.6 | libgcc_s.so.1 | libduckdb.so) ;;
    *) [[ $1 =~ ^(GLIBC|GLIBCXX|CXXABI|GCC)_([0-9.]+)$ ]] &&
        printf '%s\n' "${BASH_REMATCH[2]}" "${NEWEST[${BASH_REMATCH[1]}]}" | sort --version-sort --check=quiet ;;
    esac
}

status=0
for file in "$@"; do
    needs=$(readelf --wide --dynamic --version-info "$file" | awk -F'[][ ]+' '$3 == "(NEEDED)" { print $6 } $3 == "Name:" { print $4 }')
    for need in $needs; do
        is_available "$need" && continue
        echo "package: ${file##*/} needs $need, which Enterprise Linux 9 lacks" >&2
        status=1
    done
done
exit $status
