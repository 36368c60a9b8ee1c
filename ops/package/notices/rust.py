"""The notices of the crates and of Rust's standard library."""

from __future__ import annotations

import html
import json
import re
import subprocess
from pathlib import Path
from typing import Any

from .notice import Notice, stored_text

Package = dict[str, Any]

LICENSE_FILE = re.compile(r"(un)?licen[sc]e|copying|copyright|notice", re.IGNORECASE)
NOT_COMPILED = {".github", "assets", "benches", "contrib", "examples", "programs", "tests"}
# A shorter file is a symbolic link that was published as its target's name.
TEXT_BYTES_MIN = 60
# A shorter text only refers to a license, or is a NOTICE.
LICENSE_BYTES_MIN = 400
STANDARD_TEXTS = ("Apache-2.0", "MIT")


def linked_crates(root: Path, target: str) -> list[Package]:
    """Returns the dependencies of the workspace, apart from those that only its tests and build scripts use."""
    command = ["cargo", "metadata", "--format-version=1", "--locked", "--filter-platform", target]
    metadata = json.loads(subprocess.run(command, cwd=root, stdout=subprocess.PIPE, check=True).stdout)
    dependencies = {node["id"]: node["deps"] for node in metadata["resolve"]["nodes"]}
    waiting, reached = list(metadata["workspace_members"]), set()
    while waiting:
        if (crate := waiting.pop()) not in reached:
            reached.add(crate)
            waiting += [it["pkg"] for it in dependencies[crate] if any(kind["kind"] is None for kind in it["dep_kinds"])]
    reached -= set(metadata["workspace_members"])
    return sorted((package for package in metadata["packages"] if package["id"] in reached), key=lambda package: (package["name"], package["version"]))


def license_texts(folder: Path) -> list[str]:
    """Also searches the subfolders, where a crate keeps the C libraries that it compiles."""
    texts, is_license_folder = [], folder.name.lower().lstrip(".") == "licenses"
    for path in sorted(folder.iterdir()):
        if path.is_dir():
            texts += [] if path.name in NOT_COMPILED else license_texts(path)
        elif (is_license_folder or LICENSE_FILE.match(path.name)) and path.suffix != ".rs" and path.stat().st_size >= TEXT_BYTES_MIN:
            texts.append(path.read_text(encoding="utf-8", errors="replace"))
    # Where a library offers the GPL as an alternative, ColdFront takes the other license.
    return [text for text in texts if not text.lstrip().startswith("GNU GENERAL PUBLIC LICENSE")]


def has_license(texts: list[str]) -> bool:
    return any(len(text) >= LICENSE_BYTES_MIN for text in texts)


def holders(package: Package) -> list[str]:
    """Returns the copyright lines at the top of a crate's source, or else its authors."""
    source = Path(package["manifest_path"]).with_name("src") / "lib.rs"
    lines = re.findall(r"(?m)^//.*?((?:Portions )?Copyright .*)", source.read_text(encoding="utf-8")[:2000]) if source.exists() else []
    return lines or [f"Copyright {', '.join(package['authors']) or 'the authors of ' + package['name']}"]


def crate_notices(packages: list[Package]) -> list[Notice]:
    found = {package["id"]: license_texts(Path(package["manifest_path"]).parent) for package in packages}
    notices = []
    for package in packages:
        name, texts, remarks = f"{package['name']} {package['version']}", found[package["id"]], []
        if not has_license(texts):
            # Such a crate was published without the license file of its repository, which a sibling may have.
            siblings = [it for it in packages if it["repository"] and (it["repository"], it["license"]) == (package["repository"], package["license"])]
            standard = [[stored_text(it)] for it in STANDARD_TEXTS if it in re.split(r" OR |/", package["license"] or "")]
            substitutes = [found[it["id"]] for it in siblings if has_license(found[it["id"]])] + standard
            if not substitutes:
                raise SystemExit(f"package: the crate {name} has no text for its license, {package['license']}; add one to ops/package/notices")
            texts, remarks = texts + substitutes[0], holders(package)
        notices.append(Notice(name, package["license"] or "see the texts", tuple(texts), tuple(remarks)))
    return notices


def standard_library(root: Path) -> Notice:
    sysroot = subprocess.run(["rustc", "--print", "sysroot"], cwd=root, stdout=subprocess.PIPE, text=True, check=True).stdout.strip()
    texts = [stored_text("MIT")]
    # A distribution's compiler may lack this list of the library's own dependencies.
    for page in Path(sysroot).glob("share/doc/rust*/COPYRIGHT-library.html"):
        lines = html.unescape(re.sub(r"<[^>]*>", "", page.read_text(encoding="utf-8"))).splitlines()
        texts.append(re.sub(r"\n{3,}", "\n\n", "\n".join(line.strip() for line in lines)))
    return Notice("The Rust standard library", "MIT OR Apache-2.0", tuple(texts), ("Copyright The Rust Project Developers",))
