"""Fixtures: a machine without a network, with its own name server, on which a node runs for example.org."""

import pytest

from harness.machine import RECORDS, Machine, isolate


@pytest.fixture(scope="session")
def namespace(tmp_path_factory):
    return isolate(tmp_path_factory.mktemp("etc"))


@pytest.fixture
def machine(namespace, tmp_path):
    """It has the DNS records of the manual. The node is not started."""
    made = Machine(tmp_path, namespace)
    made.dns(*RECORDS)
    yield made
    made.close()
