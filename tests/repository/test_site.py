"""The site of `make site` has every page, no broken link or anchor, and the structure that the pages have in the repository."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from collections import Counter
from html import unescape
from pathlib import Path
from urllib.parse import unquote, urlsplit

import pytest
from markdown_it import MarkdownIt
from stack import REPO

PAGES = [Path("README.md"), *sorted(page.relative_to(REPO) for page in (REPO / "docs").rglob("*.md"))]


def html_of(page: Path) -> Path:
    return page.with_name("index.html") if page.name == "README.md" else page.with_suffix(".html")


def build(root: Path, out: Path) -> subprocess.CompletedProcess:
    return subprocess.run([root / "ops/site/build.sh", out], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


@pytest.fixture(scope="module")
def site(tmp_path_factory) -> Path:
    out = tmp_path_factory.mktemp("site").resolve()
    built = build(REPO, out)
    assert built.returncode == 0, built.stdout
    return out


def test_each_link_and_anchor_exists_and_nothing_is_loaded_from_elsewhere(site):
    # The page for a missing file has absolute links, because it is served at any path.
    pages = {path: path.read_text() for path in site.rglob("*.html") if path.name != "404.html"}
    anchors = {path: set(re.findall(r' id="([^"]+)"', text)) for path, text in pages.items()}
    links = {(path.parent, tag, url if url[0] != "#" else path.name + url) for path, text in pages.items()
             for tag, url in re.findall(r'<(\w+)[^>]* (?:href|src)="([^"]+)"', text)}  # fmt: skip
    assert len(links) > 1000
    for folder, tag, url in links:
        parts = urlsplit(unescape(url))
        if parts.scheme or parts.netloc:
            assert tag == "a", url
        else:
            target = (folder / unquote(parts.path)).resolve()
            assert target.is_file() and target.is_relative_to(site), f"{folder}: {url}"
            assert not parts.fragment or unquote(parts.fragment) in anchors[target], f"{folder}: {url}"


def test_the_pages_keep_their_structure(site):
    """MkDocs has another dialect of Markdown than CommonMark, in which the pages are written."""

    def structure(html: str) -> Counter:
        return Counter(re.findall(r"<(h[23]|[ou]l|li|table|td|pre|code|strong|img)[ >]", html))

    reference = MarkdownIt("commonmark").enable("table")
    for page in PAGES:
        article = re.search(r"(?s)<article.*?</article>", (site / html_of(page)).read_text())[0]
        assert structure(article) == structure(reference.render((REPO / page).read_text())), page


def test_each_page_is_in_the_search_and_all_but_the_internals_are_in_the_navigation(site):
    expected = {str(html_of(page)) for page in PAGES}
    internals = {page for page in expected if page.startswith("docs/internals/")}
    assert expected - set(re.findall(r'<a href="([^"#]+)" class="md-nav__link', (site / "index.html").read_text())) == internals
    assert expected <= {entry["location"] for entry in json.loads((site / "search/search_index.json").read_text())["docs"]}


def test_a_broken_link_or_anchor_fails_the_build(tmp_path):
    shutil.copytree(REPO / "ops/site", tmp_path / "ops/site")
    for folder in ("ops/dev", "docs"):
        (tmp_path / folder).mkdir()
    shutil.copy(REPO / "ops/dev/env.sh", tmp_path / "ops/dev")
    for name in ("CHANGELOG.md", "SECURITY.md", "CONTRIBUTING.md", "docs/README.md"):
        (tmp_path / name).write_text("# Title\n\n## Present\n")
    (tmp_path / "README.md").write_text("[a](docs/README.md#present) [b](docs/README.md#absent) [c](docs/gone.md) [d](src/gone.rs)\n")
    built = build(tmp_path, tmp_path / "site")
    assert built.returncode != 0
    assert sorted(re.findall(r"WARNING.*contains a link '(.*?)'", built.stdout)) == ["docs/README.md#absent", "docs/gone.md", "src/gone.rs"], built.stdout
