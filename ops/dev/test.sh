#!/usr/bin/env bash
# Runs all CI steps, with the quickest checks first, and reports how long each step took.
set -euo pipefail
# shellcheck source=ops/dev/env.sh
source "$(dirname "$0")/env.sh"
need_deps
cd "$ROOT"

report=()
step() { # NAME COMMAND…
    local name=$1 started=$SECONDS
    shift
    echo "=== $name"
    "$@" || {
        echo "=== $name failed after $((SECONDS - started)) s" >&2
        exit 1
    }
    report+=("$(printf '%6d s  %s' $((SECONDS - started)) "$name")")
}

# Lints, unit tests and programs share one build.
use_compiler_wrapper
unit_tests() { LD_LIBRARY_PATH=$DUCKDB_LIB_DIR cargo test --locked --workspace; }
flaky=$LOCAL/flaky
integration_tests() { COLDFRONT_REQUIRE_EXTENSION=1 "$LOCAL/venv/bin/python" tests/lib/run.py --flaky "$flaky" -m "not long" tests; }

# Each run has its own stack, and the tortures spend much of their time waiting, so all three run at the same time.
random_tests() {
    local python=$LOCAL/venv/bin/python status=0 runs=() run
    "$python" tests/torture/torture.py --rounds 6 >"$LOCAL/torture.log" 2>&1 &
    runs+=($!)
    "$python" tests/torture_compactor/torture.py --rounds 6 --inserts 150 >"$LOCAL/torture-compactor.log" 2>&1 &
    runs+=($!)
    "$python" tests/fuzz/fuzz.py --statements 90 --queries 1500 --seed 1 || status=$?
    for run in "${runs[@]}"; do wait "$run" || status=$?; done
    cat "$LOCAL/torture.log" "$LOCAL/torture-compactor.log"
    return $status
}

# The twin run uses the stack of `make up`, and stops it afterwards unless it was already running.
twin() {
    local was_up=yes status=0
    ops/dev/stack.sh status >/dev/null || was_up=
    ops/dev/stack.sh up
    ops/dev/twin.sh || status=$?
    [ -n "$was_up" ] || ops/dev/stack.sh down
    return $status
}

ops/dev/test-tools.sh
step "build and lint" ops/dev/lint.sh
step "unit tests" unit_tests
step "install" ops/dev/install.sh
step "integration tests" integration_tests
step "fuzz, and torture of archiver and compactor, short" random_tests
step "twin" twin
echo "=== all passed"
printf '%s\n' "${report[@]}"
cat "$flaky"
