#!/usr/bin/env bash
# lint-workflows.sh [FILE…] checks the hosted workflows, or these files, with actionlint.
set -euo pipefail
# shellcheck source=ops/dev/env.sh
source "$(dirname "$0")/../dev/env.sh"
# shellcheck source=ops/dev/packages.sh
source "$ROOT/ops/dev/packages.sh"
ACTIONLINT=1.7.12
home=$CACHE/sdk/actionlint-$ACTIONLINT
mkdir -p "$LOCAL" "$CACHE/sdk"
(
    flock 9
    [ -x "$home/bin/actionlint" ] || conda_packages "$home" "actionlint=$ACTIONLINT"
) 9>"$home.lock"
[ $# -gt 0 ] || set -- "$ROOT"/.github/workflows/*.yml
exec "$home/bin/actionlint" "$@"
