"""Writes the missing fixtures in tests/releases/fixtures/, each with the binary of its release.

To make a fixture again, delete it first. The result differs each time, because ids and times do.
"""

import json
import os
import signal
import subprocess
import tempfile
from collections.abc import Callable
from pathlib import Path

from harness import site_data
from harness.backups import continuous
from harness.client import Client
from harness.fixtures import LAGGING, SLED, Release, applied_index, releases, until_caught_up
from harness.node import ROOT, Cluster, Node, free_address
from harness.postgres import Postgres
from harness.wait import until


def configure(node: Node, release: Release, config: str = "") -> Node:
    """Gives a node only settings that its release knows."""
    del node.settings["limits"]
    uploads = site_data.LASTING_UPLOADS if release.rounds[0].has_services else ""
    node.configure(site_data.RETENTION + uploads + config)
    return node


def write_rounds(node: Node, release: Release, after_round: Callable[[], object] = lambda: None) -> None:
    """Runs a single server once for each round."""
    for count in (1, 2):
        with node:
            site_data.write(node, release.rounds[:count])
            after_round()
            node.end(signal.SIGTERM)


def make_single(release: Release, folder: Path) -> list[str]:
    write_rounds(configure(Node(folder), release), release)
    return ["data"]


def make_sled(release: Release, folder: Path) -> list[str]:
    write_rounds(configure(Node(folder), release, SLED), release)
    return ["data"]


def make_backup(release: Release, folder: Path) -> list[str]:
    release.unpack("single", folder)
    with configure(Node(folder), release) as node:
        node.run("backup", folder / "backup")

    # The backups of 0.2.0 lack the uploaded files, which its manual tells operators to copy.
    if release.name == "0.2.0":
        (folder / "data/uploads").rename(folder / "uploads")
        return ["backup", "uploads"]
    return ["backup"]


def make_repository(release: Release, folder: Path) -> list[str]:
    node = configure(Node(folder), release, continuous(folder / "repository"))
    write_rounds(node, release, after_round=lambda: node.run("backup"))
    return ["repository"]


def make_postgres(release: Release, folder: Path) -> list[str]:
    with Postgres(free_address(), "fsync = off") as server:
        server.sql("CREATE DATABASE chat")
        store = f'storage = {{ backend = "postgres", url = "{server.url("chat")}" }}'
        write_rounds(configure(Node(folder), release, store), release)
        lines = server.dump("chat", "--no-owner").splitlines(keepends=True)

    # Older versions of psql lack these two commands.
    portable = [line for line in lines if not line.startswith(("\\restrict ", "\\unrestrict "))]
    (folder / "database.sql").write_text("".join(portable))
    return ["data", "database.sql"]


def make_cluster(release: Release, folder: Path) -> list[str]:
    """Kills one node between the rounds, and the other two afterwards, while a client is connected."""
    with release.cluster_addresses() as addresses:
        cluster = Cluster(folder, addresses=addresses)
        first = cluster.nodes[0]
        lagging = cluster.nodes[LAGGING]
        try:
            for node in cluster.nodes:
                configure(node, release).spawn()
            for node in cluster.nodes:
                node.until_ready()
            until(lambda: all(map(has_three_voters, cluster.nodes)), "all nodes are replicas")

            site_data.write(first, release.rounds[:1])
            until_caught_up(cluster.nodes)
            lagging_index = applied_index(lagging)
            lagging.end(signal.SIGKILL)
            until(lambda: is_down(lagging, first) and first.is_ready(), "the cluster serves without the killed node")

            site_data.write(first, release.rounds)
            client = Client(first).open().log_in(release.rounds[0].friend)
            if release.rounds[0].has_services:
                site_data.join_room(client)
            assert applied_index(first) > lagging_index
        finally:
            cluster.end()
    return [f"{node.directory.name}/data" for node in cluster.nodes]


def has_three_voters(node: Node) -> bool:
    return node.samples("althing_raft_voters{") == [3, 3]


def is_down(node: Node, observer: Node) -> bool:
    name = node.settings["node"]["name"]
    status = json.loads(observer.execute("cluster", "status", "--json", code=None).stdout)
    return any(member["name"] == name and member["state"] == "down" for member in status["members"])


# Each function returns the paths below its folder that belong in the archive.
MAKERS = {
    "single": make_single,
    "backup": make_backup,
    "cluster": make_cluster,
    "postgres": make_postgres,
    "repository": make_repository,
    "sled": make_sled,
}


def pack(folder: Path, paths: list[str], archive: Path) -> None:
    """Stores preallocated files as sparse ones, which unpack quickly."""
    options = ["--sparse", "--hole-detection=raw", "--sort=name", "--owner=0", "--group=0", "--numeric-owner"]
    command = ["tar", "--create", "--use-compress-program=xz -6e", *options, "--exclude=*.sock", *paths]
    content = subprocess.check_output(command, cwd=folder)
    archive.parent.mkdir(parents=True, exist_ok=True)
    archive.write_bytes(content)


def main() -> None:
    for release in releases():
        for kind in release.kinds:
            archive = release.archive(kind)
            if archive.exists():
                continue

            print(archive.relative_to(ROOT), flush=True)
            binary = subprocess.check_output([ROOT / "tests/releases/binary", release.name], text=True)
            os.environ["ALTHING_BIN"] = binary.strip()
            with tempfile.TemporaryDirectory() as name:
                folder = Path(name)
                pack(folder, MAKERS[kind](release, folder), archive)


if __name__ == "__main__":
    main()
