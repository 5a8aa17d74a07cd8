"""A growing store: the forecast of a full disk or table, partitions, and distributed tables."""

import json
import re
import shutil
import signal
import time

import pytest

from harness.health import report, until_level
from harness.node import ROOT, Node, free_address
from harness.postgres import Postgres, is_installed, layout
from harness.sources import available
from harness.wait import eventually, until

needs_postgres = pytest.mark.skipif(not is_installed(), reason="PostgreSQL is not installed: apt install postgresql")
MIB, TIB = 1 << 20, 1 << 40


@pytest.fixture
def database():
    with Postgres(free_address(), "fsync = off") as server:
        yield server


@pytest.fixture
def partitions(monkeypatch):
    monkeypatch.setenv("ALTHING_TEST_PARTITIONS", "1")
    return layout()


def store(database):
    return f"storage = {{ backend = 'postgres', url = '{database.url('postgres')}' }}\n"


def write_history(directory, **daily_bytes):
    """Gives a stopped node a week of steady growth for each subject, and returns the file."""
    first = int(time.time()) // 86_400 - 7
    history = {
        subject: {"samples": [{"day": first + day, "bytes": 25 * rate + day * rate} for day in range(7)]}
        for subject, rate in daily_bytes.items()
    }
    file = directory / "data/growth.json"
    file.parent.mkdir(mode=0o700, exist_ok=True)
    file.write_text(json.dumps(history))
    return file


def forecasts(node):
    """The summaries by subject, after the first forecast."""
    until(lambda: any(node.samples('althing_job_last_success_timestamp_seconds{task="forecast"}')))
    conditions = report(node)["conditions"]
    return {found["subject"]: found["summary"] for found in conditions if "will be full" in found["summary"]}


@pytest.mark.gate
def test_a_growing_disk_warns_across_restarts_and_a_damaged_history_starts_over(tmp_path):
    rate = shutil.disk_usage(tmp_path).total // 25 // MIB
    file = write_history(tmp_path, data_growth=rate * MIB)
    with Node(tmp_path) as node:
        assert f"growing by {rate} MiB a day" in forecasts(node)["data_growth"]
        assert len(json.loads(file.read_text())["data_growth"]["samples"]) > 7
        node.end()
        node.start()
        assert "data_growth" in forecasts(node)
        until_level(node, "disk", "warning")
        node.end()
        file.write_text("{")
        node.start()
        assert not forecasts(node)
        assert json.loads(file.read_text())["data_growth"]["samples"]


@needs_postgres
@pytest.mark.slow
def test_the_database_disk_and_each_partition_have_a_forecast(tmp_path, database, partitions):
    # These functions hide the built-in ones, so that each table seems to have 22 TiB.
    for name in ("pg_table_size", "pg_total_relation_size"):
        database.sql(f"CREATE FUNCTION {name}(regclass) RETURNS bigint RETURN {22 * TIB}")
    database.sql(f"{partitions} ALTER DATABASE postgres SET search_path = public, pg_catalog")
    write_history(tmp_path, database_growth=10 * TIB, althing_cold_archives_growth=TIB, althing_hot_growth=MIB)
    with Node(tmp_path, store(database) + f"health.database_gib = {420 * 1024}") as node:
        found = eventually(lambda: forecasts(node), bool, "the database is measured")
        assert set(found) == {"database_growth", "althing_cold_archives_growth"}
        assert "in about 20 days" in found["database_growth"]
        assert "in about 10 days" in found["althing_cold_archives_growth"]


@needs_postgres
@pytest.mark.slow
def test_the_manual_converts_a_table_to_partitions_and_the_metric_sums_them(tmp_path, database, partitions):
    manual = (ROOT / "docs/operators/postgresql.md").read_text()
    before, after = re.findall(r"`([^`\n]*althing_old[^`\n]*)`", manual)
    with Node(tmp_path, store(database)) as node:
        sender, recipient = available(node, *node.add_user()), node.add_user()
        bodies = [f"message {number}" for number in range(20)]
        for body in bodies:
            sender.chat(recipient.jid, body)
        until(lambda: database.sql("SELECT count(*) FROM althing_cold WHERE k >= 'c' AND k < 'd'") == "20")
        node.end(signal.SIGTERM)
        database.sql(before + partitions + after)
        node.start()
        client = available(node, *recipient)
        assert [client.body() for _ in bodies] == bodies
        total = "SELECT sum(pg_total_relation_size(relid)) FROM pg_stat_user_tables WHERE relname ~ '_(hot|cold_)'"
        until(lambda: node.metric("althing_storage_size_bytes") == int(database.sql(total)))
        node.run("check", "database")


@needs_postgres
@pytest.mark.slow
def test_the_check_refuses_only_our_own_distributed_tables(tmp_path, database):
    # Debian does not package Citus, so this table stands in for its catalog.
    database.sql("CREATE TABLE pg_dist_partition (logicalrelid regclass); CREATE TABLE orders ()")
    database.sql("INSERT INTO pg_dist_partition VALUES ('orders')")
    with Node(tmp_path, store(database)) as node:
        node.run("check", "database")
        database.sql("INSERT INTO pg_dist_partition VALUES ('althing_cold')")
        output = node.execute("check", "database", code=1).stdout
        assert "Citus distributes althing_cold," in output and "undistribute_table" in output
