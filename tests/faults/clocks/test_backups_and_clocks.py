"""One boot with a wrong clock deletes no backup (promise 34)."""

import signal

import pytest

from harness.backups import continuous, runs, until_backed_up
from harness.certificates import server_names
from harness.clock import FakeClock
from harness.health import until_condition
from harness.node import Node
from harness.wait import until

DAY = 86400


# Promise 34.
@pytest.mark.parametrize("is_continuous", [True, False], ids=["chains", "single files"])
def test_one_boot_with_a_wrong_clock_deletes_no_backup(tmp_path, is_continuous):
    folder = tmp_path / "backups"
    # Each step of the clock makes a backup due. After three steps, all backups are still within the limit.
    schedule = continuous(folder) if is_continuous else f"backup.destination = '{folder}'\n"
    node = Node(tmp_path / "node", schedule + f"backup.keep = {30 if is_continuous else 3}")
    node.ca.issue(server_names(node.domain), days=(-500, 500))
    clock = FakeClock(tmp_path / "offset")
    node.environment = clock.variables()
    step_days = 8 if is_continuous else 2

    def backups():
        return {*folder.glob("chain-*"), *folder.glob("*.backup")}

    def restart(days):
        node.end(signal.SIGTERM)
        clock.set(days * DAY)
        node.start()

    def back_up_on(days):
        earlier = runs(node)
        restart(days)
        until_backed_up(node, earlier)

    def confirm():
        today = runs(node)[0]["began"][:10]
        node.run("clock", "confirm", today)
        until(lambda: (node.directory / "data/clock").read_text().count(today) == 2, "the confirmed time is saved")

    with node:
        node.add_user()
        node.run("backup")
        for number in (1, 2, 3):
            back_up_on(number * step_days)
            confirm()
        before = backups()
        assert len(before) >= 3

        back_up_on(400)
        assert until_condition(node, "clock", "warning")["subject"] == "ahead"
        assert backups() > before

        back_up_on(3 * step_days)
        assert backups() > before

        # The control: once the date is confirmed, old backups do go.
        back_up_on(410)
        confirm()
        back_up_on(410 + step_days)
        until(lambda: before - backups(), "an old backup is deleted")
