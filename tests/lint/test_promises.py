"""Every promise of docs/contributors/promises.md has a test.

A test cites a promise in a comment directly above it: `# Promise 4.` in Python, and `/// Promise 4.` in Rust.
"""

import os
import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PAGE = "docs/contributors/promises.md"
CITATION = re.compile(r"\bPromise (\d+)\.")
# The comments and attributes above a test function.
RUST_TEST = re.compile(r"((?:^ *///.*\n)+)(?: *#\[.*\n)*? *#\[(?:\w+::)?test\b", re.MULTILINE)
# Decorators can have several lines, but no empty one.
PYTHON_TEST = re.compile(r"((?:^#.*\n)+)(?:[@ )\]].*\n)*(?:async )?def test_", re.MULTILINE)


def promises() -> list[int]:
    return [int(number) for number in re.findall(r"^(\d+)\. ", (ROOT / PAGE).read_text(), re.MULTILINE)]


def sources() -> list[Path]:
    found = []
    for top in ("cluster", "proto", "server", "tests"):
        for folder, folders, files in os.walk(ROOT / top):
            folders[:] = [name for name in folders if name not in ("target", "node_modules") and name[0] != "."]
            found += [Path(folder, name) for name in files if name.endswith((".rs", ".py"))]
    return [path for path in found if path != Path(__file__).resolve()]


def cited_by_tests(suffix: str, text: str) -> set[int]:
    comments = (RUST_TEST if suffix == ".rs" else PYTHON_TEST).findall(text)
    return {int(number) for comment in comments for number in CITATION.findall(comment)}


def test_promises_are_numbered_without_gaps() -> None:
    """Markdown renumbers a list, so readers would otherwise see another number than the code cites."""
    numbers = promises()
    assert numbers and numbers == list(range(1, len(numbers) + 1))


def test_each_promise_has_a_test_and_each_citation_a_promise() -> None:
    tested: set[int] = set()
    cited: set[int] = set()
    for path in sources():
        text = path.read_text()
        if numbers := CITATION.findall(text):
            cited.update(map(int, numbers))
            tested |= cited_by_tests(path.suffix, text)

    assert sorted(set(promises()) - tested) == [], "no test cites these promises"
    assert sorted(cited - set(promises())) == [], f"these promises are not in {PAGE}"


def test_only_a_test_function_counts() -> None:
    rust = (
        "/// P5: a row.\n/// Promise 1. Promise 2.\n#[tokio::test]\nfn holds() {}\n\n/// Promise 3.\nfn helper() {}\n"
    )
    assert cited_by_tests(".rs", rust) == {1, 2}

    python = "# Promise 1.\n@mark(\n    1,\n)\ndef test_holds():\n    pass\n\n\n# Promise 2.\ndef helper():\n    pass\n"
    assert cited_by_tests(".py", python + "\n\n# Promise 3.\n# def test_old():\n") == {1}
