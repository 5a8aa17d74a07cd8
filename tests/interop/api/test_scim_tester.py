"""PyPI's `scim2-tester` checks everything that the plug-in `scim` advertises. `make test-api` runs this."""

import httpx2
from scim2_client.engines.httpx2 import SyncSCIMClient
from scim2_tester import Status, check_server

from harness.node import Node
from harness.oidc import Provider
from harness.scim import CONFIG, Scim


def test_all_checks_succeed(tmp_path):
    with Provider() as provider, Node(tmp_path, CONFIG + provider.config()) as node:
        scim = Scim(node)
        headers = {"Authorization": f"Bearer {scim.token}", "X-Forwarded-Proto": "http"}
        with httpx2.Client(base_url=scim.url, headers=headers, timeout=60, trust_env=False) as client:
            results = check_server(SyncSCIMClient(client), seed=1)
        problems = [result.reason for result in results if result.status != Status.SUCCESS]
        # A search across resource types is optional (RFC 7644 §3.4.2.1).
        assert [reason for reason in problems if "several resource types at once is not supported" not in reason] == []
        assert len(results) > 100
