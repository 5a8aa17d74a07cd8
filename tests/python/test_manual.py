"""The manual is true: its links lead somewhere, and its example of a log filter selects lines."""

import os
import re
import subprocess

from harness.endpoint import Account
from harness.node import ROOT, binary
from harness.slix import SlixClient


def pages():
    """All Markdown files of the repository."""
    patterns = ("*.md", "docs/**/*.md", "deploy/**/*.md", "k8s/*.md", "tests/*/README.md")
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


def test_the_readme_links_every_page():
    readme = (ROOT / "README.md").read_text()
    names = [str(page.relative_to(ROOT)) for page in ROOT.glob("docs/**/*.md")]
    assert [name for name in names if f"]({name})" not in readme] == []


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
    assert " DEBUG " in own_node.log
