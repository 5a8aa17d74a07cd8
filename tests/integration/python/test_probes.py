"""What a load balancer or a kubelet sees of a node."""

import contextlib
import http.client
import os
import subprocess

from harness.node import Node
from harness.wait import TIMEOUT_S


def test_a_probe_with_another_method_is_told_the_right_ones(tmp_path):
    with Node(tmp_path) as node:
        for method, status, allowed in (("HEAD", 200, None), ("OPTIONS", 405, "GET, HEAD"), ("POST", 405, "GET, HEAD")):
            with contextlib.closing(http.client.HTTPConnection(node.address, node.http, TIMEOUT_S)) as connection:
                connection.request(method, "/readyz")
                answer = connection.getresponse()
                assert (answer.status, answer.getheader("Allow")) == (status, allowed)


def test_a_node_serves_during_the_delay_of_its_drain(tmp_path):
    with Node(tmp_path) as node:
        environment = os.environ | {"ALTHING_DRAIN_DELAY": "3600"}
        with subprocess.Popen(node.command("drain"), env=environment, stdout=subprocess.PIPE, text=True) as drain:
            try:
                assert "3600 s" in drain.stdout.readline()
                node.add_user()
                assert node.is_ready() and drain.poll() is None
            finally:
                drain.kill()
        assert "is drained" in node.run("drain", "--delay", 1)
        assert not node.is_ready()
