"""An aarch64 build serves a login and a chat under qemu-user. `make test-arm` sets ALTHING_ARM_BIN."""

import os
import shlex

from harness.client import Client
from harness.node import Node

# Debian's cross compiler keeps the C library here.
QEMU = ["qemu-aarch64", "-L", "/usr/aarch64-linux-gnu"]


def test_a_login_and_a_chat(tmp_path, monkeypatch):
    # qemu refuses a binary for any other architecture.
    wrapper = tmp_path / "althing"
    wrapper.write_text(f'#!/bin/sh\nexec {shlex.join([*QEMU, os.environ["ALTHING_ARM_BIN"]])} "$@"\n')
    wrapper.chmod(0o755)
    monkeypatch.setenv("ALTHING_BIN", str(wrapper))
    # Emulation is slow, so the server's short fixed timeouts are stretched.
    monkeypatch.setenv("ALTHING_TEST_TIMER_FACTOR", "10")

    with Node(tmp_path) as node:
        alice = Client(node).open().log_in(node.add_user("alice"), "SCRAM-SHA-256")
        account = node.add_user("bob")
        bob = Client(node).open().log_in(account, resource="phone")
        alice.chat(f"{account.jid}/phone", "Hello from Arm")
        assert bob.body() == "Hello from Arm"
