"""Test levels, and fixtures: one node for all tests that do not kill it, and own nodes for those that do."""

import asyncio
import os

import pytest

from harness.node import Cluster, Node
from harness.wait import TIMEOUT_S

# Stretches the short fixed timeouts of all nodes. A test can override it in `Node.environment`.
os.environ.setdefault("ALTHING_TEST_TIMER_FACTOR", "4")

# Makes its failed assertions show the values.
pytest.register_assert_rewrite("harness.site_data")

# Parameters that repeat a test on a more expensive server.
GATE_VARIANTS = ("postgres", "three nodes")


def level_of(test):
    """`quick` for `make test`, `gate` for the gate, or `slow` for `make test-all`."""
    marks = {mark.name for mark in test.iter_markers()}
    parameters = test.callspec.params.values() if hasattr(test, "callspec") else []
    slow_variants = [variant for mark in test.iter_markers("slow_with") for variant in mark.args]
    if "slow" in marks or any(parameter in slow_variants for parameter in parameters):
        return "slow"
    if any(parameter in GATE_VARIANTS for parameter in parameters):
        return "gate"
    # A test with `skipif` needs something that a newcomer may lack, such as root or an earlier release.
    return "gate" if marks & {"gate", "skipif"} and "quick" not in marks else "quick"


def pytest_addoption(parser):
    parser.addoption("--level", choices=["quick", "gate", "slow"], help="run only the tests of this level")


def pytest_collection_modifyitems(config, items):
    if level := config.getoption("--level", None):
        config.hook.pytest_deselected(items=[test for test in items if level_of(test) != level])
        items[:] = [test for test in items if level_of(test) == level]


@pytest.fixture(scope="session")
def node(tmp_path_factory):
    """A running node, shared."""
    with Node(tmp_path_factory.mktemp("node")) as started:
        yield started


@pytest.fixture
def own_node(tmp_path):
    """A running node that the test may kill."""
    with Node(tmp_path) as started:
        yield started


@pytest.fixture(scope="module")
def cluster_of_module(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cluster")) as started:
        yield started


@pytest.fixture
def cluster(cluster_of_module):
    """Three nodes that are one server. Those that an earlier test has ended run again."""
    cluster_of_module.start()
    return cluster_of_module


@pytest.fixture
def run_async():
    """Runs a coroutine to its end. The deadline is for loops that have none of their own."""
    return lambda coroutine: asyncio.run(asyncio.wait_for(coroutine, 5 * TIMEOUT_S))


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item, call):
    """Shows the end of the node's log when a test fails."""
    report = (yield).get_result()
    if report.failed:
        for name in ("node", "own_node", "cluster"):
            used = getattr(item, "funcargs", {}).get(name)
            if used is not None:
                report.sections.append((f"the end of the log of {name}", used.log[-4000:]))
