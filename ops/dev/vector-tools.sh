#!/usr/bin/env bash
# Installs what `make bench WHAT=vectors` needs: pgvector, the text of WordNet, and Python packages in .local/vectors.
set -euo pipefail
# shellcheck source=ops/dev/env.sh
source "$(dirname "$0")/env.sh"
# shellcheck source=ops/dev/packages.sh
source "$ROOT/ops/dev/packages.sh"

"$ROOT/ops/dev/test-tools.sh"
[ -e /usr/share/wordnet/data.noun ] || install_packages wordnet-base
if [ ! -e "$LOCAL/vectors/packages/installed" ]; then
    say "onnxruntime"
    "$LOCAL/venv/bin/python" -m pip --disable-pip-version-check install --quiet --upgrade --target "$LOCAL/vectors/packages" \
        numpy==2.4.6 onnxruntime==1.32.0 tokenizers==0.22.2
    touch "$LOCAL/vectors/packages/installed"
fi
