#!/usr/bin/env bash
# cargo-install.sh DIRECTORY installs the programs there with the commands of docs/guides/install.md, from a clone of
# the last commit, and prints that commit. ops/package/test.sh uses it.
set -euo pipefail
# shellcheck source=ops/dev/env.sh
source "$(dirname "$0")/../dev/env.sh"
root=$(realpath "${1:?usage: cargo-install.sh DIRECTORY}")

# The path of the clone is fixed, so that a second run for the same commit compiles nothing.
clone=$CACHE/coldfront-package-test
rm -rf "$clone"
trap 'rm -rf "$clone" "$root/target"' EXIT
git clone --quiet "$ROOT" "$clone"
cd "$clone"
commit=$(git rev-parse HEAD)
# Cargo assumes that its checkouts never change, and would reuse the crates of another commit. It hashes the path of this
# wrapper into them, which keeps the commits apart.
export RUSTC_WORKSPACE_WRAPPER=$LOCAL/compile/env-$commit
mkdir -p "$LOCAL/compile"
ln -sfn "$(command -v env)" "$RUSTC_WORKSPACE_WRAPPER"

# This shares compiled dependencies with `make build`, but does not replace the programs that it has built.
export CARGO_BUILD_BUILD_DIR=$CARGO_TARGET_DIR CARGO_TARGET_DIR=$root/target CARGO_INCREMENTAL=0
options=(--root "$root")
if [ "$PROFILE" = debug ]; then
    options+=(--debug)
    # Cargo chooses features for each program separately, so the first run compiles many dependencies once per program.
    # Optimizing these would take a third of that time.
    for crate in parquet arrow-{array,data,ipc,select}; do
        options+=(--config "profile.dev.package.$crate.opt-level=0")
    done
fi

env -u DUCKDB_LIB_DIR -u PGRX_PG_CONFIG_PATH \
    cargo install --locked --git "file://$PWD" coldfront-archiver coldfront-compactor coldfront-endpoint "${options[@]}"
cargo install --locked --git "file://$PWD" coldfront-engine "${options[@]}"
install -D -m 644 "$DUCKDB_LIB_DIR/libduckdb.so" "$root/lib/libduckdb.so"
echo "${commit:0:8}"
