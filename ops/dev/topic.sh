#!/usr/bin/env bash
# Prints the paths of a topic's integration tests: its folder, and the files that tests/README.md lists for it.
set -euo pipefail
topic=${1:?usage: topic.sh TOPIC}
rows=$(sed -n '/^## Integration tests by topic/,/^## /{/^| `/p}' "$(dirname "$0")/../../tests/README.md")
row=$(grep -F "| \`$topic/\` |" <<<"$rows") || {
    echo "there is no topic '$topic'; the topics are: $(cut -d'`' -f2 <<<"$rows" | tr -d / | xargs)" >&2
    exit 2
}
echo "tests/$topic"
tr '`' '\n' <<<"$row" | sed -n 's|^test_.*\.py$|tests/&|p'
