#!/usr/bin/env bash
# Releases the current commit: writes its packages and their checksums to .local/release/VERSION, and tags it. The tag is
# made only after the packages, so a failed attempt can be repeated. Nothing is pushed or uploaded.
set -euo pipefail
umask 022
# shellcheck source=ops/dev/env.sh
source "$(dirname "$0")/../dev/env.sh"
cd "$ROOT"

fail() {
    echo "release: $*" >&2
    exit 1
}
changes() { git status --porcelain --untracked-files=normal; }

version=$(extension_version) commit=$(git rev-parse HEAD)
tag=v$version
[ -z "$(changes)" ] || fail "the working tree has uncommitted changes:"$'\n'"$(changes)"
[ -z "$(git tag --list "$tag")" ] || fail "the tag $tag already exists"
heading=$(grep -F "## [$version]" CHANGELOG.md) && [[ ${heading,,} != *unreleased* ]] || fail "CHANGELOG.md lacks $version, or still calls it unreleased"
report=$(python3 -m ops.qualify --report) || fail "this commit is not qualified; \`make qualify-report\` shows what is missing"
git var GIT_COMMITTER_IDENT >/dev/null || fail "Git needs your name and address for the tag"

# The packages must hold the build that was qualified, whatever the caller has set.
unset MAKEFLAGS MFLAGS INSTALLED LIBRARY PG_CONFIG
export PROFILE=release CARGO_INCREMENTAL=0 PORTABLE=yes
# In a new clone, this also decides where .local is.
make --no-print-directory install
out=$ROOT/.local/release/$version
rm -rf "$out" "$out.new"
mkdir -p "$out.new"
trap 'rm -rf "$out.new"' EXIT
for postgresql in 16 17 18; do
    make --no-print-directory package VERSION=$postgresql OUT="$out.new" FORMATS="tar deb rpm symbols" COMPRESSION=best
done
git archive --prefix="coldfront-$version/" --output="$out.new/coldfront-$version-source.tar.gz" "$commit"
printf '%s\n' "$report" >"$out.new/qualification.md"
checksums=$(cd "$out.new" && sha256sum -- *)
printf '%s\n' "$checksums" >"$out.new/SHA256SUMS"

[ -z "$(changes)" ] && [ "$(git rev-parse HEAD)" = "$commit" ] || fail "the sources have changed during the build"
git tag --annotate --message "ColdFront $version" --message "$checksums" "$tag" "$commit"
mv "$out.new" "$out"
echo "release: $out has the packages of $tag"

make --no-print-directory release-data || fail "$tag is complete, but its data for later releases is not; repeat \`make release-data PROFILE=release\`"
echo "release: commit the new files in tests/data together with the next version; see CONTRIBUTING.md"
