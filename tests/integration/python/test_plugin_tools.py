"""The tools for the author of a plug-in: `althing plugin new` and `althing plugin test`."""

import os
import subprocess

import pytest

from harness.node import ROOT, binary
from harness.wait import TIMEOUT_S

TSC = ROOT / "server/web/node_modules/.bin/tsc"
EXAMPLES = ROOT / "tests/examples/plugins"


def plugin(directory, *words, code=0):
    command = [os.path.abspath(binary()), "plugin", *words]
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=4 * TIMEOUT_S)
    assert done.returncode == code, done
    return done.stdout + done.stderr


def test_a_new_plugin_passes_its_tests_and_is_never_overwritten(tmp_path):
    plugin(tmp_path, "new", "notes")
    assert "sendMessage(input: {" in (tmp_path / "althing.d.ts").read_text()
    assert "2 passed, 0 failed" in plugin(tmp_path, "test", "notes.js")
    (tmp_path / "notes.js").write_text("mine")
    assert "already exists" in plugin(tmp_path, "new", "notes", code=1)
    assert (tmp_path / "notes.js").read_text() == "mine"


@pytest.mark.skipif(not TSC.exists(), reason="needs the TypeScript compiler, which `make test-web` installs")
@pytest.mark.slow
def test_the_declarations_accept_a_new_plugin_and_find_a_wrong_field(tmp_path):
    plugin(tmp_path, "new", "notes")
    options = "--noEmit --allowJs --strict --target es2023 --module esnext --moduleResolution bundler --lib es2023"
    check = lambda *files: subprocess.run([TSC, *options.split(), *files], cwd=tmp_path, capture_output=True, text=True)
    assert check("notes.js", "notes.test.js").stdout == ""
    (tmp_path / "wrong.ts").write_text("""import type { Plugin } from "./althing.js";
        export default (plugin: Plugin) => plugin.api.getUser({ usr: "ann@localhost" });""")
    assert "'usr' does not exist" in check("wrong.ts").stdout


@pytest.mark.parametrize("test", sorted(path.name for path in EXAMPLES.glob("*.test.js")))
def test_an_example_passes_its_tests(test):
    assert " 0 failed" in plugin(EXAMPLES, "test", test.replace(".test.js", ".js"))


def test_a_failing_test_shows_its_line_and_the_log_of_the_plugin(tmp_path):
    (tmp_path / "notes.js").write_text("""export const manifest = { api: 1 };
        export default (plugin) => plugin.route("GET", "/", () => console.log("asked for", plugin.settings.color));""")
    (tmp_path / "notes.test.js").write_text("""export default (test) => test("status", async (t) => {
        const response = await t.fetch("/");
        t.equal(response.status, 200);
    });""")
    output = plugin(tmp_path, "test", "notes.js", "--set", "color=blue", code=1)
    for text in ("FAILED status", "expected 200, but got 204", "notes.test.js:3", "asked for blue"):
        assert text in output


def test_a_file_without_tests_fails(tmp_path):
    plugin(tmp_path, "new", "notes")
    (tmp_path / "notes.test.js").write_text("export default () => {};")
    assert "has no tests" in plugin(tmp_path, "test", "notes.js", code=1)


def test_a_malformed_secret_is_not_shown(tmp_path):
    for option, value in (("--secret", "hunter2"), ("--secret-file", "token=hunter2")):
        output = plugin(tmp_path, "add", "welcome", option, value, code=1)
        assert option in output and "hunter2" not in output
