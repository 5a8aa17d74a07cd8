"""The manual is true: its links lead somewhere, each page can be found, and its example of a log filter works."""

import os
import re
import runpy
import subprocess

from harness.endpoint import Account
from harness.node import ROOT, binary
from harness.slix import SlixClient

BOOK = runpy.run_path(str(ROOT / "deploy/book/build.py"))
REDIRECTS = BOOK["redirects"]()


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
    assert broken == []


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
    assert broken == []


def test_the_site_is_checked_for_missing_files_and_anchors(tmp_path):
    links = ("b.html#here", "#top", "https://example.org/x", "b.html#gone", "c.html")
    (tmp_path / "a.html").write_text("<h1 id='top'></h1>" + "".join(f"<a href='{link}'></a>" for link in links))
    (tmp_path / "b.html").write_text("<h2 id='here'></h2><img src='gone.png'>")
    assert BOOK["broken_links"](tmp_path, ["a.md", "b.md"]) == ["a.md: b.html#gone", "a.md: c.html", "b.md: gone.png"]


def test_the_example_of_a_log_filter_selects_lines(own_node, run_async):
    row = re.search(r"^\| `filter` \|.*", (ROOT / "docs/reference/config.md").read_text(), re.MULTILINE)[0]
    example = re.search(r"`(info,[\w:]+=debug)`", row)[1]
    environment = {**os.environ, "ALTHING_CONFIG": str(own_node.config_file)}
    subprocess.run([binary(), "log-level", example], check=True, capture_output=True, env=environment)

    async def conversation():
        alice = await SlixClient(own_node, Account.unique("alice"), register=True).log_in()
        alice.send_message(mto=alice.boundjid.full, mbody="a note", mtype="chat")
        await alice.message()
        await alice.log_out()

    run_async(conversation())
    own_node.until_logged(" DEBUG ")
