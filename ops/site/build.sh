#!/usr/bin/env bash
# build.sh [DIRECTORY] replaces that directory, or .local/site, with the manual as a site. A broken link or anchor fails it.
# With --serve, it serves the site on this machine instead, and builds it again when a page changes.
set -euo pipefail
umask 022
# shellcheck source=ops/dev/env.sh
source "$(dirname "$0")/../dev/env.sh"
HERE=$ROOT/ops/site

# The generator has an environment of its own, so that it does not constrain the packages of the tests.
tools=$CACHE/sdk/site-$(sha256sum <"$HERE/requirements.txt" | cut -c1-12)
mkdir -p "$CACHE/sdk"
(
    flock 9
    [ ! -e "$tools/complete" ] || exit 0
    python3 -m venv --clear "$tools"
    "$tools/bin/python" -m pip --disable-pip-version-check install --quiet --no-compile --requirement "$HERE/requirements.txt"
    touch "$tools/complete"
) 9>"$tools.lock"

export NO_MKDOCS_2_WARNING=1
[ "${1:-}" != --serve ] || exec "$tools/bin/mkdocs" serve --config-file "$HERE/mkdocs.yml" --dev-addr 127.0.0.1:8000
out=$(realpath --canonicalize-missing "${1:-$LOCAL/site}")
"$tools/bin/mkdocs" build --strict --config-file "$HERE/mkdocs.yml" --site-dir "$out"
echo "site: $out; its search needs a web server, such as that of \`make site SERVE=1\`"
