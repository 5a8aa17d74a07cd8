"""The manual is easy to read: its links lead somewhere, it is short, and it says everything once."""

import re
import runpy
from collections import defaultdict

from harness import manual
from harness.node import ROOT

BOOK = runpy.run_path(str(ROOT / "deploy/book/build.py"))
REDIRECTS = BOOK["redirects"]()

MAX_WRITTEN_WORDS = 77_000
MAX_GENERATED_WORDS = 72_000
# The oldest release that pages may name: the oldest from which a rolling upgrade works.
OLDEST_RELEASE = (0, 9, 0)
# A shorter paragraph, such as a pointer to another page, may be repeated.
MIN_PARAGRAPH_WORDS = 20


def pages():
    """All Markdown files of the repository."""
    patterns = ("*.md", "docs/**/*.md", "deploy/**/*.md", "k8s/*.md", "tests/[!.]*/README.md")
    return sorted(path for pattern in patterns for path in ROOT.glob(pattern))


def prose(page):
    """The text of a page without its fenced code."""
    return re.sub(r"```.*?```", "", page.read_text(), flags=re.DOTALL)


def anchors(page):
    """The anchors of the headings of a page, as GitHub derives them."""
    headings = re.findall(r"^#+ (.*)", prose(page), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_links_lead_to_existing_files_and_headings():
    broken = []
    for page in pages():
        for link in re.findall(r"\]\((?!\w+:)([^)\s]+)\)", prose(page)):
            path, _, anchor = link.partition("#")
            target = page.parent / path if path else page
            if not target.exists() or (anchor and anchor not in anchors(target)):
                broken.append(f"{page.relative_to(ROOT)}: {link}")
    manual.assert_none(broken)


def test_each_page_is_in_the_navigation_once():
    names = [str(page.relative_to(ROOT)) for page in pages()]
    assert sorted(BOOK["navigation"]()) == sorted(names), 'see "All pages" in docs/README.md'


def test_addresses_from_earlier_releases_still_work():
    navigation = BOOK["navigation"]()
    for old, new in REDIRECTS:
        page, _, anchor = new.partition("#")
        assert page in navigation and anchor in {"", *anchors(ROOT / page)}, f"update {old} in redirects.txt"


def test_pages_named_in_sources_and_deployment_files_exist():
    patterns = ("server/**/*.rs", "cluster/**/*.rs", "deploy/*/*.toml", "deploy/*/*.y*ml", "k8s/chart/**/*.*")
    broken = []
    for file in (file for pattern in patterns for file in ROOT.glob(pattern)):
        for page, anchor in re.findall(r"((?:docs|deploy|k8s)/[\w/-]+\.md)(?:#([\w-]+))?", file.read_text()):
            if not (ROOT / page).exists() or (anchor and anchor not in anchors(ROOT / page)):
                broken.append(f"{file.relative_to(ROOT)}: {page} {anchor}")
    manual.assert_none(broken)


def test_the_site_is_checked_for_missing_files_and_anchors(tmp_path):
    links = ("b.html#here", "#top", "https://example.org/x", "b.html#gone", "c.html")
    (tmp_path / "a.html").write_text("<h1 id='top'></h1>" + "".join(f"<a href='{link}'></a>" for link in links))
    (tmp_path / "b.html").write_text("<h2 id='here'></h2><img src='gone.png'>")
    assert BOOK["broken_links"](tmp_path, ["a.md", "b.md"]) == ["a.md: b.html#gone", "a.md: c.html", "b.md: gone.png"]


def test_the_manual_is_short():
    for is_generated, limit in ((False, MAX_WRITTEN_WORDS), (True, MAX_GENERATED_WORDS)):
        words = {page.name: len(page.text.split()) for page in manual.pages() if page.is_generated == is_generated}
        longest = sorted(words.items(), key=lambda item: -item[1])[:10]
        total = sum(words.values())
        assert 0 < total <= limit, f"the longest pages are {longest}"


def test_old_releases_are_named_only_in_the_changelog_and_the_page_on_upgrading():
    releases = re.findall(r"^## \[?(\d+\.\d+\.\d+)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)
    old = [release for release in releases if tuple(map(int, release.split("."))) < OLDEST_RELEASE]
    assert old

    # Without its last number, a release can only be told from a measurement by the word before it.
    full = "|".join(map(re.escape, old))
    short = "|".join(re.escape(release.rsplit(".", 1)[0]) for release in old)
    mention = re.compile(rf"(?:(?<![\d.])(?:{full})|\b(?:[Rr]eleases?|Althing) (?:{short}))(?!\.?\d)")
    lines = (
        f"{page.name}: {line}"
        for page in manual.pages()
        for line in page.text.splitlines()
        # The table of specifications has their versions.
        if page.name != "docs/operators/upgrading.md" and not line.startswith("| XEP-") and mention.search(line)
    )
    manual.assert_none(lines)


def test_no_paragraph_is_on_two_pages():
    places = defaultdict(set)
    for page in manual.pages():
        for paragraph in re.split(r"\n\s*\n|\n *(?:[-*]|\d+\.) ", page.prose):
            # The same link has another path in another folder.
            words = re.findall(r"\w+", re.sub(r"\]\([^)]*\)", "", paragraph).lower())
            if len(words) >= MIN_PARAGRAPH_WORDS:
                places[" ".join(words)].add(page)

    repeated = [
        f"{sorted(page.name for page in pages)}: {text[:60]}"
        for text, pages in places.items()
        if len(pages) > 1 and not all(page.is_generated for page in pages)
    ]
    manual.assert_none(repeated)
