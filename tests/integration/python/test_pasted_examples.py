"""An operator pastes settings to the end of the file that `althing init` has written."""

import pathlib
import re
import subprocess

import pytest

from harness import manual
from harness.node import binary
from harness.wait import TIMEOUT_S

SECRET = "4321"
# Its examples are whole files.
DEVELOPMENT_PAGE = "docs/developers/dev-server.md"


def althing(file: pathlib.Path, *words: object) -> subprocess.CompletedProcess[str]:
    command = [binary(), *map(str, words), "--config", str(file)]
    return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S)


@pytest.fixture(scope="module")
def written(tmp_path_factory: pytest.TempPathFactory) -> str:
    file = tmp_path_factory.mktemp("init") / "althing.toml"
    options = ["--random-password", "--accept-terms", "--data-dir", file.with_name("data")]
    althing(file, "init", "example.org", *options).check_returncode()
    return file.read_text()


def error_of(directory: pathlib.Path, text: str, newline: str = "\n") -> str:
    file = directory / "althing.toml"
    file.write_text(text, newline=newline)
    checked = althing(file, "check-config")
    error = checked.stderr.replace(str(file), "")
    assert checked.returncode != 0 and SECRET not in error, error
    return error


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_a_repeated_section_is_named_with_both_lines(written: str, tmp_path: pathlib.Path, newline: str) -> None:
    lines = written.splitlines()
    error = error_of(tmp_path, f"{written}  [ upload ]  # more\nexpiry_days = {SECRET}\n", newline)
    first = lines.index("[upload]") + 1
    assert f"line {len(lines) + 1}: the section [upload] already begins on line {first}: move the new keys" in error


def test_a_repeated_key_is_named_with_its_section(written: str, tmp_path: pathlib.Path) -> None:
    first = written.splitlines().index("[invitations]") + 2
    error = error_of(tmp_path, f"{written}enabled = {SECRET}\n")
    assert f"invitations.enabled is already set on line {first}" in error


def test_an_entry_for_a_list_in_brackets_is_explained(tmp_path: pathlib.Path) -> None:
    error = error_of(tmp_path, f"[web]\nsites = []\n[[web.sites]]\nhost = '{SECRET}'\n")
    assert "line 3: web.sites is already a list on line 2" in error


@pytest.mark.parametrize(
    ("line", "cause"),
    [(f"name\u00a0= '{SECRET}'", "no-break space"), (f"name = \u201c{SECRET}\u201d", "typographic quotes")],
)
def test_a_character_from_a_word_processor_is_named(tmp_path: pathlib.Path, line: str, cause: str) -> None:
    error = error_of(tmp_path, f"[node]\n{line}\n")
    assert "line 2" in error and cause in error


def test_a_full_key_below_another_header_is_explained(written: str, tmp_path: pathlib.Path) -> None:
    error = error_of(tmp_path, f"{written}upload.expiry_days = {SECRET}\n")
    assert "is below the header [invitations]" in error and "`expiry_days = ...` in the section [upload]" in error


def test_the_manual_marks_each_section_that_the_file_already_has(written: str) -> None:
    headers = (*re.findall(r"^\[\w+\]", written, re.MULTILINE), "[tls]")
    manual.assert_none(
        f"{page.name}: {line} needs the comment `# extend any existing section`"
        for page in manual.written_pages()
        for block in page.blocks
        for line in block.text.splitlines()
        if page.name != DEVELOPMENT_PAGE and line.startswith(headers) and "existing section" not in line
    )
