"""No act costs more than its budget. run.py describes the method."""

import os
from collections.abc import Iterator

import pytest

from counts import budgets
from counts.acts import ACTS
from counts.deployment import Deployment, deploy
from counts.hellos import OFFERS, count_hellos
from counts.sampling import Meter
from harness.node import binary


@pytest.fixture(scope="module", params=budgets.SIZES)
def size(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture(scope="module")
def deployment(size: str) -> Iterator[Deployment]:
    with deploy(budgets.SIZES[size], binary()) as running:
        yield running


@pytest.fixture(scope="module")
def meter(deployment: Deployment) -> Meter:
    return Meter(deployment)


@pytest.mark.parametrize("act", ACTS)
def test_an_act_is_within_its_budgets(meter: Meter, size: str, act: str) -> None:
    if excesses := budgets.check(meter, size, act):
        advice = f"If the higher cost is intended, run `{budgets.RECORD_COMMAND}` and commit the result."
        pytest.fail(f"{'; '.join(map(str, excesses))}. {advice}", pytrace=False)


def test_allocations_are_counted(deployment: Deployment) -> None:
    """Otherwise their budgets would pass unchecked."""
    if not deployment.counts_allocations and "ALTHING_BIN" in os.environ:
        pytest.skip("ALTHING_BIN is not a binary of `make build`, so its allocations are not checked")
    assert deployment.counts_allocations, "the binary has no allocation counter: run `make build`"


def test_flushes_are_counted(deployment: Deployment) -> None:
    """Every node flushes as it creates its store, but a static binary would not load the counter."""
    is_counted = all(node.flushes_file.stat().st_size for node in deployment.nodes)
    if not is_counted and "ALTHING_BIN" in os.environ:
        pytest.skip("ALTHING_BIN does not load the counter, so its flushes are not checked")
    assert is_counted


def test_phones_and_browsers_need_one_tls_hello(deployment: Deployment) -> None:
    assert count_hellos(deployment.nodes[0]) == dict.fromkeys(OFFERS, 1)
