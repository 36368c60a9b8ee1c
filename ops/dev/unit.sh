#!/usr/bin/env bash
# unit.sh [TEXT] runs the unit tests of all crates, or those whose names contain the text.
#
# Cargo selects the features of a dependency by the set of packages that it builds. Any other set than the whole
# workspace would therefore compile up to 150 dependencies a second time.
set -euo pipefail
# shellcheck source=ops/dev/env.sh
source "$(dirname "$0")/env.sh"
need_deps
cd "$ROOT"
use_compiler_wrapper
LD_LIBRARY_PATH=$DUCKDB_LIB_DIR exec cargo test --locked --workspace -- "$@"
