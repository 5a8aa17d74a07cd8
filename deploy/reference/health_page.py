"""docs/reference/health.md"""

import re
from collections.abc import Iterator

from blocks import bullets, page, table
from rust_source import definition

CONDITIONS = "server/services/src/conditions.rs"
SEVERITIES = ["Critical", "Warning", "Notice"]


def render() -> str:
    severities = _variants(CONDITIONS, "pub enum Severity {")
    blocks = [
        "[`althing health`](../operators/health.md) lists the current conditions, each with its fix.",
        bullets(f"**{severity}:** {severities[severity]}" for severity in SEVERITIES),
        "## Conditions",
        table(["name", *map(str.lower, SEVERITIES)], sorted(_conditions(), key=lambda row: row[0].split("`")[1])),
        "## Background work",
        "A `task` condition names the node and the work that has failed, such as refreshing a block list or delivering "
        "notifications to a push service. It clears when the work succeeds, or an hour after the last failure.",
    ]
    return page("Health conditions", f"`{CONDITIONS}`", blocks)


def _variants(path: str, start: str) -> dict[str, str]:
    """The doc comment of each variant of an enum."""
    variants = re.findall(r"((?: */// .*\n)+) *(\w+),", definition(path, start))
    return {name: " ".join(comment.replace("///", "").split()) for comment, name in variants}


def _conditions() -> Iterator[list[str]]:
    for comment, name in re.findall(r'((?: *//.*\n)*) *\w+ = "(\w+)",', definition(CONDITIONS, "\ntopics! {")):
        text = " ".join(re.sub(r"^ *//", "", comment, flags=re.MULTILINE).split())
        parts = re.split(rf"\b({'|'.join(SEVERITIES)}|See):? ", text)
        cases = {label: case.strip().removesuffix(".") for label, case in zip(parts[1::2], parts[2::2])}
        if not cases.keys() & set(SEVERITIES):
            raise LookupError(f"{CONDITIONS} does not say when the condition {name} appears")

        title = f"[`{name}`](../{cases['See'].removeprefix('docs/')})" if "See" in cases else f"`{name}`"
        yield [title, *(cases.get(severity, "") for severity in SEVERITIES)]
