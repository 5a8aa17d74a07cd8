"""The data, backups and killed clusters of every release open whole. The tests need no binary of a release."""

import shutil
import signal

import pytest

from harness import postgres, site_data
from harness.api import API
from harness.backups import header_of, rows_of
from harness.fixtures import LAGGING, SLED, Release, releases, until_caught_up
from harness.node import Cluster, Node, free_address
from harness.site_data import Round
from harness.wait import eventually

CONFIG = API + site_data.RETENTION + site_data.LASTING_UPLOADS
# The server under test has everything that a round can write.
NEW_ROUND = Round(3, version=(999,))
# The prefix of the rows that record the backups themselves.
BACKUP_RECORDS = b"_"

pytestmark = pytest.mark.gate


def each_release_with(kind, later_marks=()):
    """Runs a test with each release that has this kind of fixture. All but the oldest get `later_marks`."""
    oldest, *later = [release for release in releases() if kind in release.kinds]
    variants = [oldest, *(pytest.param(release, marks=later_marks) for release in later)]
    return pytest.mark.parametrize("release", variants, ids=lambda release: release.name)


@pytest.fixture(scope="module")
def database_server():
    if not postgres.is_installed():
        pytest.skip("PostgreSQL is not installed: apt install postgresql")
    with postgres.Postgres(free_address(), "fsync = off") as server:
        yield server


@pytest.fixture
def empty_database(database_server):
    """Creates the database `chat`, and returns the settings for it."""
    database_server.sql("DROP DATABASE IF EXISTS chat WITH (FORCE); CREATE DATABASE chat")
    return f'storage = {{ backend = "postgres", url = "{database_server.url("chat")}" }}\n'


def check_and_extend(node, release):
    """The running node has the release's data, accepts more, and has both after a crash."""
    site_data.check(node, release.rounds)

    rounds = [*release.rounds, NEW_ROUND]
    site_data.write(node, rounds)
    node.until_written()
    node.end(signal.SIGKILL)

    node.start()
    site_data.check(node, rounds)
    site_data.check_delivery(node, rounds)


@each_release_with("single")
def test_the_data_directory_of_a_single_server_opens(tmp_path, release):
    release.unpack("single", tmp_path)
    with Node(tmp_path, CONFIG) as node:
        check_and_extend(node, release)


@pytest.mark.parametrize(
    ("name", "kind", "engine"),
    [("0.1.0", "single", SLED), ("0.9.0", "sled", SLED), ("0.9.0", "sled", "")],
    ids=["0.1.0-sled", "0.9.0-sled", "0.9.0-default"],
)
def test_a_sled_store_opens_with_either_engine_setting(tmp_path, name, kind, engine):
    release = Release(name)
    release.unpack(kind, tmp_path)
    assert (tmp_path / "data/store/db").exists()
    with Node(tmp_path, CONFIG + engine) as node:
        check_and_extend(node, release)


@each_release_with("postgres", later_marks=pytest.mark.slow)
def test_a_postgresql_database_opens(tmp_path, release, database_server, empty_database):
    release.unpack("postgres", tmp_path)
    database_server.sql((tmp_path / "database.sql").read_text(), "chat")
    with Node(tmp_path, CONFIG + empty_database) as node:
        check_and_extend(node, release)


def check_restore(folder, release, kind, store=""):
    release.unpack(kind, folder)
    with Node(folder, CONFIG + store) as node:
        node.run("restore", folder / kind)
        # The backups of 0.2.0 only list the uploaded files, so its operators have a copy of the folder.
        if release.name == "0.2.0":
            shutil.copytree(folder / "uploads", folder / "data/uploads", dirs_exist_ok=True)
        check_and_extend(node, release)


@each_release_with("backup", later_marks=pytest.mark.slow)
def test_a_backup_restores_into_the_embedded_store(tmp_path, release):
    check_restore(tmp_path, release, "backup")


@each_release_with("backup", later_marks=pytest.mark.slow)
def test_a_backup_restores_into_postgresql(tmp_path, release, empty_database):
    check_restore(tmp_path, release, "backup", empty_database)


@each_release_with("repository", later_marks=pytest.mark.slow)
def test_continuous_backups_restore_into_the_embedded_store(tmp_path, release):
    check_restore(tmp_path, release, "repository")


@each_release_with("repository", later_marks=pytest.mark.slow)
def test_continuous_backups_restore_into_postgresql(tmp_path, release, empty_database):
    check_restore(tmp_path, release, "repository", empty_database)


def rows_of_replica(node):
    """All rows of the node's own replica, except private keys, which no backup has."""
    backup = node.directory / "replica.backup"

    def make_backup():
        """Returns the node that has read the rows. During an election, that is another one, or the command fails."""
        backup.unlink(missing_ok=True)
        done = node.execute("backup", "--no-files", backup, code=None)
        return header_of(backup)["node"] if done.returncode == 0 else done

    eventually(make_backup, lambda source: source == node.settings["node"]["name"], "a backup of the own replica")
    return {key: value for key, value in rows_of(backup).items() if not key.startswith(BACKUP_RECORDS)}


def until_replicas_are_equal(cluster):
    """Compares again if a background job has written between two backups. A real difference stays."""

    def differing_keys():
        cluster.until_written()
        until_caught_up(cluster.nodes)
        replicas = [set(rows_of_replica(node).items()) for node in cluster.nodes]
        assert all(replicas), "a replica has no rows"
        return sorted({key for key, _ in set.union(*replicas) - set.intersection(*replicas)})

    eventually(differing_keys, lambda keys: not keys, "the replicas have the same rows")


@each_release_with("cluster")
def test_a_killed_cluster_starts_and_its_lagging_replica_catches_up(tmp_path, release):
    release.unpack("cluster", tmp_path)
    with release.cluster_addresses() as addresses, Cluster(tmp_path, CONFIG, addresses=addresses) as cluster:
        # Compare before any new write, which could overwrite a row that differs.
        until_replicas_are_equal(cluster)
        lagging = cluster.nodes[LAGGING]
        site_data.check(lagging, release.rounds)

        rounds = [*release.rounds, NEW_ROUND]
        site_data.write(lagging, rounds)
        cluster.until_written()
        cluster.end()

        cluster.start()
        until_replicas_are_equal(cluster)
        site_data.check(cluster.nodes[0], rounds)
        site_data.check_delivery(cluster.nodes[0], rounds)
