#!/usr/bin/env bash
# Runs the twin scripts on the stack of `make up`. DIR selects a different script directory, and MODE a single mode.
set -euo pipefail
# shellcheck source=ops/dev/env.sh
source "$(dirname "$0")/env.sh"
need_deps
source "$LOCAL/env"
exec "$LOCAL/venv/bin/python" "$ROOT/tests/twin/run.py" --dir "${DIR:-$ROOT/tests/twin}" --mode "${MODE:-all}"
