"""`until_written` covers the writes that finish after their response, so that other tests can rely on it."""

from harness import xmpp
from harness.api import API, Api
from harness.client import Client
from harness.node import Node


def test_logins_acknowledgements_and_logouts_are_stored(tmp_path):
    with Node(tmp_path, API) as node:
        api = Api(node)
        # The second login falls into the pause after the first one's write.
        ann, ben = (Client(node).open().log_in(node.add_user()) for _ in range(2))
        path = "/v1/users/" + ben.jid.partition("/")[0]
        node.until_written()
        assert api.get(path)["last_login"]

        ann.chat(ben.jid, "hello")
        assert ben.body() == "hello"
        ben.sync()
        node.until_written()
        assert api.get(f"{path}/delivery")["waiting"] == 0

        ben.close()
        node.until_written()
        user = api.get(path)
        assert user["last_seen"] and user["sessions"] == 0


def test_the_count_of_a_stream_survives_a_crash(own_node):
    account = own_node.add_user()
    phone = Client(own_node).open().log_in(account)
    phone.send(xmpp.ENABLE)
    stream = phone.next("enabled").get("id")
    phone.sync()
    own_node.until_written()
    own_node.end()
    own_node.start()
    phone = Client(own_node).open().authenticate(account)
    phone.send(xmpp.resume(stream, 1))
    assert phone.next("failed").get("h") == "1"
