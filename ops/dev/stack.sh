#!/usr/bin/env bash
# stack.sh up|down|status|psql|env|reset: controls the local stack, which tests/lib/stack.py defines.
set -euo pipefail
# shellcheck source=ops/dev/env.sh
source "$(dirname "$0")/env.sh"
need_deps
exec "$LOCAL/venv/bin/python" "$ROOT/tests/lib/stack.py" "$@"
