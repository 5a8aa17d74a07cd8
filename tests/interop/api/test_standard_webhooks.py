"""The libraries of Standard Webhooks and CloudEvents accept the requests of a webhook. `make test-api` runs this."""

import json

import pytest
from cloudevents.core.formats.json import JSONFormat
from cloudevents.core.v1.event import CloudEvent
from standardwebhooks import Webhook, WebhookVerificationError

from harness.api import API, Api
from harness.node import Node
from harness.webhooks import Receiver

ANN, BEN, ROOM = "ann@localhost", "bén@localhost", "team@conference.localhost"
KINDS = {"account.created", "room.created", "message.stored", "room.message", "audit.action", "webhook.test"}


def test_the_libraries_accept_each_request_and_event(tmp_path):
    with Node(tmp_path, API) as node, Receiver() as receiver:
        api, first = Api(node), receiver.subscribe(node, "all", "app")
        second = api.post("/v1/webhooks/app/rotate", {})["secret"]
        for user in (ANN, BEN.replace("é", "%C3%A9")):
            api.put(f"/v1/users/{user}", {})
        api.put(f"/v1/rooms/{ROOM}", {"members": [{"user": ANN, "affiliation": "owner"}]})
        for to in (BEN, ROOM):
            api.post("/v1/messages", {"from": ANN, "to": to, "body": "Grüße 👋"})
        assert api.post("/v1/webhooks/app/test", {}) == {"error": None}
        for kind in KINDS:
            receiver.wait_for(1, kind)
    for request in receiver.requests:
        for event in Webhook(first).verify(request.body, dict(request.headers)):
            parsed = JSONFormat().read(CloudEvent, json.dumps(event))
            assert (parsed.get_id(), parsed.get_type(), parsed.get_data()) == (
                event["id"],
                event["type"],
                event["data"],
            )
            assert parsed.get_time().tzinfo and event["specversion"] == "1.0"
    last = receiver.requests[-1]
    Webhook(second).verify(last.body, dict(last.headers))
    with pytest.raises(WebhookVerificationError):
        Webhook(second).verify(last.body + b" ", dict(last.headers))
