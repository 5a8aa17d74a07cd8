"""docs/althing.doap (XEP-0453) agrees with the table of specifications. `make references` runs this to write it."""

import pathlib
import re
from xml.etree import ElementTree
from xml.sax.saxutils import escape

from harness.compat import tomllib

ROOT = pathlib.Path(__file__).resolve().parents[3]
FILE = ROOT / "docs/althing.doap"
XMPP = "https://linkmauve.fr/ns/xmpp-doap#"
RDF = "http://www.w3.org/1999/02/22-rdf-syntax-ns#"
# XEP-0453 requires a status. The table or docs/operators/limits.md names a missing part of each of these.
PARTIAL = set("0060 0106 0124 0163 0317 0356 0386 0388 0484 0492".split())

HEAD = f"""<?xml version='1.0' encoding='UTF-8'?>
<!-- Made from specifications.md; run `make fix` to regenerate it. -->
<rdf:RDF xmlns:rdf='{RDF}' xmlns='http://usefulinc.com/ns/doap#' xmlns:xmpp='{XMPP}'>
  <Project xml:lang='en'>
    <name>Althing</name>
    <shortdesc>An XMPP server that runs on one machine or as a cluster</shortdesc>
    <category rdf:resource='{XMPP}category-server'/>
    <programming-language>Rust</programming-language>
    <os>Linux</os>
    <license rdf:resource='https://spdx.org/licenses/Apache-2.0'/>
    <license rdf:resource='https://spdx.org/licenses/MIT'/>"""


def supported_xep(number: str, version: str, note: str) -> list[str]:
    return [
        "    <implements>",
        "      <xmpp:SupportedXep>",
        f"        <xmpp:xep rdf:resource='https://xmpp.org/extensions/xep-{number}.html'/>",
        f"        <xmpp:status>{'partial' if number in PARTIAL else 'complete'}</xmpp:status>",
        *([f"        <xmpp:version>{version}</xmpp:version>"] if version else []),
        f"        <xmpp:note>{escape(note)}</xmpp:note>",
        "      </xmpp:SupportedXep>",
        "    </implements>",
    ]


def doap() -> str:
    page = (ROOT / "docs/developers/specifications.md").read_text()
    table = page.split("\n## Implemented\n")[1]
    rows = re.findall(r"^\| XEP-(\d+) \| (\S*) \| (.*?) \|", table, re.MULTILINE)
    lines = [HEAD]
    for number in sorted(set(re.findall(r"^\| RFC (\d+)", table, re.MULTILINE))):
        lines.append(f"    <implements rdf:resource='https://www.rfc-editor.org/info/rfc{number}'/>")
    # Some XEPs have no row, and are named in that of another one or in the compliance suites.
    suites = re.findall(r"^\|.*", page.split("\n## Implemented\n")[0], re.MULTILINE)
    for number in sorted(set(re.findall(r"XEP-(\d+)", table + "".join(suites)))):
        own = [(version, what) for first, version, what in rows if first == number]
        hosts = [f"With XEP-{first}" for first, _, what in rows if f"XEP-{number}" in what]
        note = ". ".join([what for _, what in own] or hosts or ["Part of a compliance suite (XEP-0479)"])
        lines += supported_xep(number, max((version for version, _ in own), default=""), note)
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    lines.append(f"    <release><Version><revision>{version}</revision></Version></release>")
    return "\n".join([*lines, "  </Project>", "</rdf:RDF>", ""])


def test_the_file_is_current():
    assert FILE.read_text() == doap(), "run `make fix`"


def test_each_xep_is_listed_once_with_its_status():
    listed = [
        (xep.find(f"{{{XMPP}}}xep").get(f"{{{RDF}}}resource")[-9:-5], xep.findtext(f"{{{XMPP}}}status"))
        for xep in ElementTree.parse(FILE).iter(f"{{{XMPP}}}SupportedXep")
    ]
    statuses = dict(listed)
    assert len(statuses) == len(listed)
    assert statuses["0124"] == "partial"
    # One with a row, one that is named in a row, and one that the page calls missing.
    assert (statuses["0199"], statuses["0425"], statuses.get("0369")) == ("complete", "complete", None)


if __name__ == "__main__":
    FILE.write_text(doap())
