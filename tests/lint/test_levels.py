"""Every test belongs to a level.

`make test-all` includes the tests of the two lower levels, so a test that it does not reach belongs to none.
"""

import functools
import json
import os
import re
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
ADVICE = "see tests/make/levels.mk"
# Scripts that are neither tests nor benchmarks.
TOOLS = {"tests/faults/monitoring/live.py", "tests/releases/make_fixtures.py"}
# Files that another script runs, with that script.
RUN_BY = {
    "tests/deploy/image/inside.py": "tests/deploy/image/run.py",
    "tests/deploy/ops/protections.py": "tests/deploy/ops",
    "tests/interop/clients/test_key_exchange.py": "tests/interop/clients/run",
    "tests/interop/clients/test_ldap.py": "tests/interop/clients/run",
    "tests/interop/clients/test_slidge.py": "tests/interop/clients/run",
    "tests/interop/clients/test_sso.py": "tests/interop/clients/run",
    "tests/interop/servers/run.py": "tests/interop/clients/run",
}
RUST_TEST = r"#\[(?:\w+::)?test\b.*\]\s*(?:async )?fn "


def make(*arguments: str) -> str:
    """Runs make without the variables of the make that has started this test."""
    return subprocess.check_output(["make", "-s", *arguments], cwd=ROOT, env={"PATH": os.environ["PATH"]}, text=True)


def variable(name: str) -> list[str]:
    return make(f"--eval=show: ; @echo $({name})", "show").split()


def targets_of_test_all() -> list[str]:
    return [entry.partition(":")[0] for entry in variable("ALL_TESTS")]


@functools.cache
def sources(suffix: str) -> dict[str, str]:
    """The text of each source file, by its path."""
    found = {}
    for folder, children, names in os.walk(ROOT):
        children[:] = [name for name in children if name not in ("target", "node_modules") and name[0] != "."]
        for file in (Path(folder, name) for name in names if name.endswith(suffix)):
            found[str(file.relative_to(ROOT))] = file.read_text()
    return found


def test_each_test_target_has_a_level() -> None:
    targets = {name for name in variable("COMMANDS") if "test" in name.split("-")}
    assert targets == {"test-all", *variable("PARTS_OF_FULL"), *targets_of_test_all()}, ADVICE


def test_the_jobs_run_each_target_once() -> None:
    commands = "".join(make("--dry-run", "test-all", f"JOB={job}") for job in variable("JOBS"))
    assert sorted(re.findall(r" (test-[\w-]+)", commands)) == sorted(set(targets_of_test_all())), ADVICE


def test_targets_follow_the_naming_scheme() -> None:
    """Under another name, a test target would escape the check above."""
    makefiles = [text for path, text in sources(".mk").items() if re.match("tests/make/(?!aliases)", path)]
    names = re.findall(r"^([a-z][\w-]*):", "".join(makefiles), re.MULTILINE)
    assert {name.split("-")[0] for name in names} == {"test", "lint", "bench", "verify", "fix"}


def test_each_python_test_and_script_is_run() -> None:
    benchmarks = [name for name in variable("COMMANDS") if name.startswith("bench-")]
    named = set(re.findall(r"tests/[\w/.-]+", make("--dry-run", *targets_of_test_all(), *benchmarks)))
    named |= {path for path, script in RUN_BY.items() if script in named}
    left_out = []
    for path, text in sources(".py").items():
        has_tests = re.search(r"^(async )?def test_", text, re.MULTILINE)
        is_script = "__main__" in text and re.match("tests/(?!benches|support)", path) and path not in TOOLS
        is_collected = Path(path).name.startswith("test_") and named.intersection(map(str, Path(path).parents))
        if (has_tests or is_script) and not is_collected and path not in named:
            left_out.append(path)
    assert left_out == [], ADVICE


def test_each_rust_test_program_is_run() -> None:
    command = ["cargo", "metadata", "--no-deps", "--offline", "--format-version=1"]
    packages = json.loads(subprocess.check_output(command, cwd=ROOT))["packages"]
    targets = [target for package in packages for target in package["targets"]]
    named = re.findall(r"--test ([\w-]+)", make("--dry-run", *targets_of_test_all()))
    roots = []
    for target in targets:
        is_program = target["kind"] == ["test"]
        assert target["test"] or not is_program or target["name"] in named, f"{target['src_path']}: {ADVICE}"
        if target["test"] or is_program:
            roots.append(Path(target["src_path"]).parent)
    # Unit tests are lost if their library has `test = false`.
    with_tests = [
        ROOT / path for path, text in sources(".rs").items() if "/src/" in path and re.search(RUST_TEST, text)
    ]
    assert [file for file in with_tests if not any(map(file.is_relative_to, roots))] == [], ADVICE


def test_no_test_is_switched_off() -> None:
    """Only two programs have a target for their tests named `slow_`, and no target runs ignored tests."""
    for path, text in sources(".rs").items():
        assert not re.search(r"^\s*#\[ignore", text, re.MULTILINE), f"{path}: {ADVICE}"
        if not path.startswith(("tests/integration/federation/", "cluster/simulation/")):
            assert not re.search(rf"(?:{RUST_TEST}|\bmod )slow_", text), f"{path}: {ADVICE}"
    assert [path for path, text in sources(".py").items() if re.search(r"pytest\.mark\.skip\b", text)] == []


def test_the_names_that_assign_rust_tests_exist() -> None:
    """Otherwise a renamed test would change its level unnoticed."""
    code = "".join(sources(".rs").values())
    names = variable("GATE_NAMES") + variable("SLOW_NAMES")
    assert [name for name in names if not all(part in code for part in name.split("::"))] == []
