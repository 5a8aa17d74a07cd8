"""A BOSH client that sends exactly the requests that a test asks for, each on a new connection and to the next node."""

import collections
import functools
import http.client
import itertools
import socket
import ssl
from xml.etree import ElementTree

from harness.client import b64, name
from harness.node import DOMAIN
from harness.slix import STEP_S

BOSH = "http://jabber.org/protocol/httpbind"
XMPP = "xmlns:xmpp='urn:xmpp:xbosh'"
# What Strophe.js sends.
CREATION = f"to='{DOMAIN}' xml:lang='en' wait='60' hold='1' content='text/xml; charset=utf-8' ver='1.6'"


@functools.cache
def tls_context(authority):
    return ssl.create_default_context(cafile=authority)


class Request:
    """A request that is sent. With `port`, it goes to that port without TLS."""

    def __init__(self, node, body, headers=None, method="POST", path="/http-bind", port=None):
        self.body, self.connection = body, http.client.HTTPConnection(DOMAIN)
        self.connection.sock = socket.create_connection((node.address, port or node.web_tls), STEP_S)
        self.connection.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if port is None:
            context = tls_context(node.authority)
            self.connection.sock = context.wrap_socket(self.connection.sock, server_hostname=DOMAIN)
        self.connection.request(method, path, body.encode(), headers or {})

    def response(self):
        """Waits for the response, and leaves its body in `text`."""
        response = self.connection.getresponse()
        self.text = response.read().decode()
        self.connection.close()
        return response

    def answer(self, status=200):
        """Waits for the `<body/>` of the response."""
        assert self.response().status == status, self.text
        answer = ElementTree.fromstring(self.text)
        assert answer.tag == f"{{{BOSH}}}body"
        return answer

    def condition(self, status=200):
        """Waits for a terminal answer, and returns its condition."""
        answer = self.answer(status)
        assert answer.get("type") == "terminate", self.text
        return answer.get("condition")

    def abort(self):
        """Ends the connection, and waits until the node has noticed that."""
        with socket.socket(fileno=self.connection.sock.detach()) as plain:
            plain.settimeout(STEP_S)
            plain.shutdown(socket.SHUT_WR)
            while plain.recv(65536):
                pass


class Client:
    """A session on the first of `nodes`. `options` are those of each `Request`."""

    def __init__(self, nodes, creation=CREATION, payload="", **options):
        self.nodes, self.options, self.rid = itertools.cycle(nodes), options, 4_294_967_290
        self.elements = collections.deque()
        self.created = self.post(self.body(payload, f"{creation} {XMPP} xmpp:version='1.0'")).answer()
        self.sid = self.created.get("sid")
        self.elements.extend(self.created)

    def body(self, payload="", attributes=""):
        """The text of the next request."""
        self.rid += 1
        sid = f"sid='{self.sid}'" if hasattr(self, "sid") else ""
        return f"<body rid='{self.rid}' xmlns='{BOSH}' {sid} {attributes}>{payload}</body>"

    def post(self, body):
        return Request(next(self.nodes), body, **self.options)

    def send(self, payload="", attributes=""):
        return self.post(self.body(payload, attributes))

    def hold(self):
        """Returns a request that the server is known to hold, because it has released the one before."""
        first, second = self.send(), self.send()
        assert len(first.answer()) == 0, first.text
        return second

    def next(self, expected, payload="", attributes="", skip=("r", "a", "presence")):
        """Sends the payload, and fetches the next element, which must have the name `expected`."""
        while True:
            while payload or attributes or not self.elements:
                request, payload, attributes = self.send(payload, attributes), "", ""
                answer = request.answer()
                assert answer.get("type") is None, request.text
                self.elements.extend(answer)
            element = self.elements.popleft()
            if name(element) == expected:
                return element
            assert name(element) in skip, f"expected <{expected}/>: {ElementTree.tostring(element)!r}"

    def authenticate(self, account):
        self.next("features")
        message = b64(f"\0{account[0].partition('@')[0]}\0{account[1]}".encode())
        self.next("success", f"<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='PLAIN'>{message}</auth>")
        self.next("features", attributes=f"{XMPP} xmpp:restart='true'")
        return self

    def log_in(self, account, resource="web"):
        """Logs in and becomes available. The stanzas are in the namespace of `<body/>`, as those of many clients."""
        bind = f"<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'><resource>{resource}</resource></bind>"
        bound = self.authenticate(account).next("iq", f"<iq type='set' id='bind'>{bind}</iq>")
        assert bound.tag == "{jabber:client}iq" and bound.get("type") == "result"
        self.jid = f"{account[0]}/{resource}"
        self.next("presence", "<presence/>")
        return self

    def text(self):
        """The text of the next message."""
        return self.next("message").findtext("{jabber:client}body")
