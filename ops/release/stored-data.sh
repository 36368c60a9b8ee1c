#!/usr/bin/env bash
# Adds to tests/data what later releases must be able to open: stored clusters, WAL and dumps.
set -euo pipefail
# shellcheck source=ops/dev/env.sh
source "$(dirname "$0")/../dev/env.sh"
cd "$ROOT"
version=$(extension_version)
"$LOCAL/venv/bin/python" tests/data/generate.py "$version" embedded stack mesh wal offloaded archive
