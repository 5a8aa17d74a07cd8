#!/usr/bin/env python3
"""Builds the image and tries it.

    tests/deploy/image/run.py [--only PART] [--previous BINARY] [--keep]

cluster       three containers become a cluster, clients on different nodes talk, one node stops and comes back
installation  one command sets up a server for a domain, which is then used, upgraded and restored: installation.py
single        one container without Compose; runs only with --only

--previous    also upgrade an installation from this binary of an earlier release
--keep        leave containers and daemon as they are at the end, to look at them

Needs root and docker. Where no daemon runs, one is started in a network namespace of its own, with its data in a
temporary folder; nothing of it stays. IMAGE_BINARY, IMAGE_DYNAMIC and PROFILE are for deploy/image/build.
No image is pulled, so neither the Dockerfile's compiling stage nor coturn's container is tested.
"""

import argparse
import json
import os
import pathlib
import secrets
import subprocess
import sys
import tempfile

from engine import IMAGE, ROOT, build, check_container, daemon, eventually, inspect, report, run, stop
from installation import installation

INSIDE = pathlib.Path(__file__).with_name("inside.py")
COMPOSE = ROOT / "deploy/compose/compose.yaml"
PROJECT = "althing-image-test"
NODES = ["althing-0", "althing-1", "althing-2"]
# Published ports on 127.0.0.1, as in the compose file.
C2S = {"althing-0": 5222, "althing-1": 5322, "althing-2": 5422}
HTTP = {"althing-0": 5280, "althing-1": 5380, "althing-2": 5480}


def account(name):
    return {"jid": f"{name}@localhost", "password": secrets.token_hex(8)}


class Trial:
    """What both forms of the test share: clients, probes."""

    def __init__(self, inside, authority):
        self.inside, self.authority = inside, authority

    def ask(self, what, **words):
        """Runs inside.py where the containers' ports are."""
        command = [*self.inside, sys.executable, INSIDE, what]
        return run(*command, input=json.dumps({"authority": str(self.authority), **words}))

    def ready(self, names):
        self.ask("ready", ports=[HTTP[name] for name in names])

    def chat(self, alice, bob, at):
        self.ask("chat", accounts=[alice, bob], ports=[C2S[name] for name in at])
        report(f"clients on {at[0]} and {at[1]} talk")


def single(inside, folder, keep):
    """One container, without a cluster."""
    (folder / "althing.toml").write_text(
        '[xmpp]\ndomains = ["localhost"]\n'
        '[tls]\ncertificate = "/etc/althing/tls/server.pem"\nkey = "/etc/althing/tls/server.key"\n'
    )
    name = f"{PROJECT}-single"
    locked = ["--read-only", "--cap-drop", "ALL", "--security-opt", "no-new-privileges:true"]
    places = ["-v", f"{name}-tls:/etc/althing/tls", "-v", f"{name}-data:/var/lib/althing"]
    places += ["-v", f"{folder}/althing.toml:/etc/althing/althing.toml:ro"]
    alice, bob = account("alice"), account("bob")
    run("docker", "network", "create", PROJECT)
    once = ["docker", "run", "--rm", "-i", "--network", "none", *locked, *places, IMAGE]
    run(*once, "cert", "dev", "--dir", "/etc/althing/tls")
    for one in (alice, bob):
        run(*once, "user", "add", "--password-stdin", one["jid"], input=one["password"])
    ports = ["-p", "127.0.0.1:5222:5222", "-p", "127.0.0.1:5280:5280"]
    try:
        run("docker", "run", "-d", "--name", name, "--network", PROJECT, *locked, *places, *ports, IMAGE)
        run("docker", "cp", f"{name}:/etc/althing/tls/ca.pem", folder / "ca.pem")
        trial = Trial(inside, folder / "ca.pem")
        trial.ready(["althing-0"])
        check_container(name)
        trial.chat(alice, bob, ["althing-0", "althing-0"])
        stop([name])
    finally:
        if not keep:
            run("docker", "rm", "-f", name)
            run("docker", "volume", "rm", f"{name}-tls", f"{name}-data")
            run("docker", "network", "rm", PROJECT)


def cluster(inside, folder, keep):
    """The compose file."""
    compose = ["docker-compose", "-p", PROJECT, "-f", COMPOSE]
    environment = {**os.environ, "ALTHING_IMAGE": IMAGE}
    try:
        run(*compose, "up", "-d", env=environment)
        containers = {name: run(*compose, "ps", "-q", name, env=environment) for name in NODES}
        run("docker", "cp", f"{containers['althing-0']}:/etc/althing/tls/ca.pem", folder / "ca.pem")
        trial = Trial(inside, folder / "ca.pem")
        trial.ready(NODES)
        report("three nodes are ready")
        for name, container in containers.items():
            check_container(container)
            healthy = lambda one=container: inspect(one, "{{.State.Health.Status}}") == "healthy"  # noqa: E731
            eventually(f"the health check of {name}", 60, healthy)
        alice, bob = account("alice"), account("bob")
        for one in (alice, bob):
            words = ["althing", "user", "add", "--password-stdin", one["jid"]]
            run("docker", "exec", "-i", containers["althing-1"], *words, input=one["password"])
        trial.chat(alice, bob, ["althing-0", "althing-2"])
        run(*inside, "curl", "-fsS", "--noproxy", "*", "--cacert", folder / "ca.pem", "https://localhost:5281/chat/")
        stop([containers["althing-2"]])
        trial.chat(alice, bob, ["althing-0", "althing-1"])
        run("docker", "start", containers["althing-2"])
        trial.ready(NODES)
        trial.chat(alice, bob, ["althing-2", "althing-1"])
        stop(list(containers.values()))
    except SystemExit:
        logs = subprocess.run(
            [*map(str, compose), "logs", "--tail=40"], env=environment, capture_output=True, text=True
        )
        print(logs.stdout[-12000:], flush=True)
        raise
    finally:
        if not keep:
            run(*compose, "down", "--volumes", "--timeout", "5", env=environment)


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--only", choices=["cluster", "installation", "single"])
    parser.add_argument("--previous", type=os.path.abspath)
    parser.add_argument("--keep", action="store_true")
    options = parser.parse_args()
    with daemon(options.keep) as inside, tempfile.TemporaryDirectory(prefix="althing-image-test-") as folder:
        report("building the image")
        build()
        if options.only == "single":
            single(inside, pathlib.Path(folder), options.keep)
        if options.only in (None, "cluster"):
            cluster(inside, pathlib.Path(folder), options.keep)
        if options.only in (None, "installation"):
            installation(inside, pathlib.Path(folder), options.keep, options.previous)
    report("passed")


if __name__ == "__main__":
    main()
