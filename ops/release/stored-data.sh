#!/usr/bin/env bash
# Adds to tests/data what later releases must be able to update: the installed script and stored clusters.
set -euo pipefail
# shellcheck source=ops/dev/env.sh
source "$(dirname "$0")/../dev/env.sh"
cd "$ROOT"
version=$(extension_version)
gzip -9n <"$PG_HOME/share/extension/coldfront--$version.sql" >"tests/data/coldfront--$version.sql.gz"
"$LOCAL/venv/bin/python" tests/data/generate.py "$version" embedded stack mesh wal offloaded archive
