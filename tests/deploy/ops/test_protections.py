"""A server has the same protections, whoever has written its configuration (promise 35)."""

import json
import os
import subprocess
import sys

import pytest

from conftest import ROOT, run
from harness.endpoint import DOMAIN
from harness.node import Node, to_toml
from test_chart import configuration, render

NAMESPACE = ["unshare", "--map-root-user", "--net"]
ALL = dict.fromkeys(
    ["metrics are private", "users cannot create accounts", "deletion asks", "floods are throttled"], True
)

pytestmark = pytest.mark.skipif(
    subprocess.run([*NAMESPACE, "true"]).returncode != 0, reason="needs a network namespace"
)


def observe(folder, text):
    file = folder / "written.toml"
    file.write_text(text)
    assert "revocation_codes" not in text, "the default applies, which the tests of single sign-on cover"

    script = [sys.executable, ROOT / "tests/deploy/ops/protections.py", folder / "server", file]
    return json.loads(run(*NAMESPACE, *script, env=os.environ | {"PYTHONPATH": str(ROOT / "tests/support")}))


# Promise 35.
def test_a_minimal_file_has_all_protections_and_answers_a_load_balancer(tmp_path):
    assert observe(tmp_path, f'xmpp.domains = ["{DOMAIN}"]') == {"protections": ALL, "public probe": 200}


def test_a_file_from_init_has_the_same(tmp_path):
    node = Node(tmp_path / "init")
    own = ["--data-dir", node.directory / "data", "--certificate", node.certificate, "--key", node.key]
    node.run("init", DOMAIN, "--replace", "--random-password", *own)

    assert observe(tmp_path, node.config_file.read_text())["protections"] == ALL


# Promise 35.
def test_the_chart_has_the_same_but_offers_metrics_to_the_pod_network(tmp_path):
    text = to_toml(configuration(render({"domain": DOMAIN, "remoteAdmin": False})))

    assert observe(tmp_path, text) == {"protections": ALL | {"metrics are private": False}, "public probe": 200}
