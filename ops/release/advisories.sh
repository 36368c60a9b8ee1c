#!/usr/bin/env bash
# Checks the crates of Cargo.lock against the current security advisories, with the cargo-deny of lint.sh.
set -euo pipefail
# shellcheck source=ops/dev/env.sh
source "$(dirname "$0")/../dev/env.sh"
# shellcheck source=ops/dev/packages.sh
source "$ROOT/ops/dev/packages.sh"
cd "$ROOT"
version=$(sed -n 's/^CARGO_DENY=//p' ops/dev/lint.sh)
home=$LOCAL/cargo-deny-$version
mkdir -p "$LOCAL"
[ -x "$home/bin/cargo-deny" ] || conda_packages "$home" "cargo-deny=$version"
exec "$home/bin/cargo-deny" --locked --workspace check advisories
