"""Builds the manual as a site in target/book, and checks its links. Usage: build.py [PATH_OF_MDBOOK]

The navigation is the section "All pages" of docs/README.md: each table is a part, and each row a group of pages.
Pages and the files that they link keep their paths, so the same links work in the repository and on the site.
redirects.txt keeps the addresses of earlier releases working.
"""

import posixpath
import re
import shutil
import subprocess
import sys
from html.parser import HTMLParser
from pathlib import Path
from typing import NamedTuple
from urllib.parse import unquote, urlsplit

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
SOURCE = ROOT / "target/book-source"
SITE = ROOT / "target/book"
INDEX = "docs/README.md"
PAGE_LINK = re.compile(r"\[([^\]]+)\]\(([^)#]+\.md)\)")


def summary() -> str:
    """mdBook's SUMMARY.md. The links of the index are rewritten relative to the repository's root."""
    tables = (ROOT / INDEX).read_text().split("\n## All pages\n")[1]

    lines = ["[Althing](README.md)", f"[Documentation]({INDEX})"]
    for table in re.findall(r"(?:^\|.*\n)+", tables, re.MULTILINE):
        header, _, *rows = (row.split("|")[1:3] for row in table.splitlines())
        lines += ["", f"# {header[0].strip()}", ""]
        for group, pages in rows:
            lines.append(f"- [{group.strip()}]()")
            for title, link in PAGE_LINK.findall(pages):
                path = posixpath.normpath(posixpath.join(posixpath.dirname(INDEX), link))
                lines.append(f"  - [{title}]({path})")

    return "\n".join(lines) + "\n"


def navigation() -> list[str]:
    """The paths of all pages of the site."""
    return [path for _, path in PAGE_LINK.findall(summary())]


class Redirect(NamedTuple):
    """A line of redirects.txt."""

    old: str
    new: str


def redirects() -> list[Redirect]:
    """The pages and headings that have moved since a release."""
    rows = (line.split() for line in (HERE / "redirects.txt").read_text().splitlines() if line and line[0] != "#")
    return [Redirect(old, new) for old, new in rows]


def redirect_table() -> str:
    """mdBook's settings for the redirects. Targets are relative, so the site can be served under any path."""
    rows = (f'"/{old}" = "{posixpath.relpath(new, posixpath.dirname(old))}"\n' for old, new in redirects())
    return "\n[output.html.redirect]\n" + "".join(rows).replace(".md", ".html")


def stage() -> None:
    """Copies the pages, and the pictures and other files that they link, to where mdBook reads them."""
    shutil.rmtree(SOURCE, ignore_errors=True)
    files = {ROOT / name for name in navigation()}
    for page in list(files):
        links = re.findall(r'(?:\]\(|src=")([^)"#:\s]+)[)"#]', page.read_text())
        files |= {(page.parent / link).resolve() for link in links if not link.endswith(".md")}
    for file in filter(Path.is_file, files):
        copy = SOURCE / "src" / file.relative_to(ROOT)
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(file, copy)
    (SOURCE / "src/SUMMARY.md").write_text(summary())
    (SOURCE / "book.toml").write_text((HERE / "book.toml").read_text() + redirect_table())
    shutil.copy(HERE / "style.css", SOURCE)


class Page(HTMLParser):
    """The links and the anchors of a built page."""

    def __init__(self, file: Path) -> None:
        super().__init__()
        self.links: list[str] = []
        self.anchors: set[str] = set()
        self.feed(file.read_text())

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.links += [value for name, value in attrs if value and name in ("href", "src")]
        self.anchors |= {value for name, value in attrs if value and name == "id"}


def broken_links(site: Path, names: list[str]) -> list[str]:
    """The links of these pages that lead to no file or anchor of the site. Those to other sites are not followed."""
    files = [(site / name).with_suffix(".html").resolve() for name in names]
    pages = {file: Page(file) for file in files}
    broken = []
    for name, file in zip(names, files, strict=True):
        for link in pages[file].links:
            url = urlsplit(link)
            if url.scheme:
                continue
            target = (file.parent / unquote(url.path)).resolve() if url.path else file
            lacks_anchor = url.fragment and target in pages and unquote(url.fragment) not in pages[target].anchors
            if not target.is_file() or lacks_anchor:
                broken.append(f"{name}: {link}")
    return broken


def main() -> None:
    stage()
    mdbook = sys.argv[1] if sys.argv[1:] else "mdbook"
    built = subprocess.run([mdbook, "build", SOURCE, "--dest-dir", SITE], stderr=subprocess.PIPE, text=True)
    # mdBook only warns of text that it takes for HTML, such as <name> outside of backticks, and leaves it out.
    if built.returncode or "WARN" in built.stderr:
        sys.exit(built.stderr)
    if broken := broken_links(SITE, navigation()):
        sys.exit("broken links:\n" + "\n".join(broken))
    print(f"the manual is at {(SITE / 'index.html').as_uri()}")


if __name__ == "__main__":
    main()
