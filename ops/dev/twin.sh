#!/usr/bin/env bash
# Runs the twin scripts on the stack of `make up`. DIR selects a different script directory, and MODE a single mode.
# With CATALOG=embedded, they run on a temporary server with the embedded lake instead. INDEXES indexes each column.
# MODE=failover runs tests/twin/across_failover.py, with which a run without any selection also begins.
# Arguments are passed to tests/twin/run.py.
set -euo pipefail
# shellcheck source=ops/dev/env.sh
source "$(dirname "$0")/env.sh"
need_deps
across_failover=("$LOCAL/venv/bin/python" "$ROOT/tests/twin/across_failover.py" --dir "${DIR:-$ROOT/tests/twin}")
[ "${MODE:-}" != failover ] || exec "${across_failover[@]}" "$@"
[ -n "${DIR:-}${MODE:-}${CATALOG:-}${INDEXES:-}$*" ] || "${across_failover[@]}"
case ${CATALOG:-rest} in
rest) source "$LOCAL/env" && program=run.py ;;
embedded) program=on_embedded.py ;;
*) echo "twin: CATALOG must be rest or embedded" >&2 && exit 2 ;;
esac
exec "$LOCAL/venv/bin/python" "$ROOT/tests/twin/$program" --dir "${DIR:-$ROOT/tests/twin}" --mode "${MODE:-all}" ${INDEXES:+--indexes "$INDEXES"} "$@"
