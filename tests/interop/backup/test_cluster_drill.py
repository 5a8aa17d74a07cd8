"""Loses a cluster with continuous backups in a real S3 server (SeaweedFS), and recovers it: `make test-backup`."""

import itertools
import os
import shutil
import time
import urllib.parse

from harness.api import API, Api
from harness.backups import UPLOADS, continuous, fetch, repository, upload
from harness.endpoint import DOMAIN
from harness.node import Cluster, Node
from harness.s3 import seaweedfs
from harness.sources import available
from harness.wait import until

PREFIX = "s3://backups/chat"
ROOM = f"team@conference.{DOMAIN}"
CONFIG = UPLOADS + API + "rooms.service = true\n"
MAX_LOSS_S = 90
CHAT_INTERVAL_S = 0.2
# The disaster comes just before the next point, when it loses most.
DISASTER_AGE_S = 57


# Promise 28.
def test_a_lost_cluster_loses_at_most_the_last_ninety_seconds(tmp_path, tmp_path_factory, monkeypatch):
    film = os.urandom(9 << 20)
    # The time at which each text was delivered.
    delivered = {}
    numbers = itertools.count()

    def chat_until(is_done, what):
        def chat():
            text = str(next(numbers))
            sender.chat(ben.jid, text)
            assert receiver.body() == text
            delivered[text] = time.monotonic()
            time.sleep(CHAT_INTERVAL_S)
            return is_done(repository(first))

        until(chat, what, timeout_s=2 * MAX_LOSS_S)

    def chat_until_next_point():
        last = repository(first)["restorable_at"]
        chat_until(lambda state: state["restorable_at"] != last, "the next point")

    with seaweedfs(tmp_path_factory.mktemp("s3")) as variables:
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        with Cluster(tmp_path / "old", CONFIG + continuous(PREFIX)) as cluster:
            first, second, _ = cluster.nodes
            until(lambda: repository(first).get("restorable_at"), "the first base")
            api, ann, ben = Api(first), first.add_user("ann"), first.add_user("ben")
            first.run("room", "create", ROOM, "--owner", ann.jid)
            api.post("/v1/messages", {"from": ann.jid, "to": ROOM, "body": "the minutes"})
            sender, receiver = available(first, *ann), available(second, *ben)
            url = upload(sender, film)
            chat_until_next_point()
            before_mistake = time.strftime("%FT%TZ", time.gmtime(time.time() + 1))
            first.run("room", "destroy", ROOM)
            chat_until_next_point()
            chat_until(lambda state: state["age_s"] >= DISASTER_AGE_S, "the point ages")
            disaster = time.monotonic()
        shutil.rmtree(tmp_path / "old")

        # The file's address is that of whichever node has issued the slot.
        new = Node(tmp_path / "new", CONFIG, address=urllib.parse.urlsplit(url).hostname)
        new.config_file.unlink()
        options = ["--data-dir", new.directory / "data", "--certificate", new.certificate, "--key", new.key]
        print(new.run("backup", "list", PREFIX), new.execute("init", "--restore", PREFIX, *options).stderr)
        new.configure()
        with new:
            api = Api(new, api.key)
            kept = [message["body"] for message in api.items(f"/v1/users/{ben.jid}/messages") if message.get("body")]
            assert kept == list(delivered)[: len(kept)]
            loss_s = disaster - delivered[kept[-1]]
            print(f"missing: the last {len(delivered) - len(kept)} of {len(delivered)} chats, or {loss_s:.0f} s")
            assert loss_s <= MAX_LOSS_S
            assert fetch(url) == film

            new.run("room", "show", ROOM, fails=True)
            new.run("restore", "--room", ROOM, "--at", before_mistake, PREFIX)
            assert "the minutes" in [message.get("body") for message in api.items(f"/v1/rooms/{ROOM}/messages")]
