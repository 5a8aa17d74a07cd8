"""Fixtures: one node for all tests that do not kill it, and nodes of their own for those that do."""

import asyncio

import pytest

from harness.node import Cluster, Node
from harness.wait import TIMEOUT_S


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
