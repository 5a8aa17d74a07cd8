"""The code in the plug-in tutorial works."""

import re
import subprocess

from harness.node import ROOT, binary

TUTORIAL = ROOT / "docs/developers/plugin-tutorial.md"


def plugin_command(folder, *arguments):
    result = subprocess.run([binary(), "plugin", *arguments], cwd=folder, capture_output=True, text=True, timeout=150)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def test_the_tutorials_plugin_passes_its_tests(tmp_path):
    plugin_command(tmp_path, "new", "guard")
    blocks = re.findall(r"```js\n(.*?)```", TUTORIAL.read_text(), re.DOTALL)
    # The first line of each block names its file.
    names = [block.splitlines()[0].removeprefix("// ") for block in blocks]
    assert names == ["guard.js", "guard.test.js"]
    for name, block in zip(names, blocks, strict=True):
        (tmp_path / name).write_text(block)
    assert "2 passed, 0 failed" in plugin_command(tmp_path, "test", "guard.js")
