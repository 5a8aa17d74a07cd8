"""A client for SASL2 on a bare socket. It sends exactly what a test says, so tests can count round trips."""

import base64
import collections
import hashlib
import hmac
import socket
import ssl
import struct
from xml.etree import ElementTree

from harness.node import DOMAIN
from harness.slix import STEP_S

SASL2, BIND2, FAST, SM = "urn:xmpp:sasl:2", "urn:xmpp:bind:0", "urn:xmpp:fast:0", "urn:xmpp:sm:3"
STREAM = "http://etherx.jabber.org/streams"
ENABLE = f"<enable xmlns='{SM}' resume='true'/>"


def b64(data):
    return base64.b64encode(data).decode()


def name(element):
    """The local name of an element."""
    return element.tag.rpartition("}")[2]


def names(element):
    """The local names of the children."""
    return [name(child) for child in element]


def authenticate(mechanism, message, *children):
    response = "" if message is None else f"<initial-response>{b64(message)}</initial-response>"
    return f"<authenticate xmlns='{SASL2}' mechanism='{mechanism}'>{response}{''.join(children)}</authenticate>"


def plain(account, *children):
    return authenticate("PLAIN", f"\0{account[0].partition('@')[0]}\0{account[1]}".encode(), *children)


def agent(device):
    return f"<user-agent id='{device}'><software>Test</software></user-agent>"


def bind(*children, tag="Test"):
    return f"<bind xmlns='{BIND2}'><tag>{tag}</tag>{''.join(children)}</bind>"


def request_token(mechanism):
    return f"<request-token xmlns='{FAST}' mechanism='{mechanism}'/>"


class Client:
    """A connection after its TLS handshake. `over` is "tls", "starttls" or "websocket"."""

    def __init__(self, node, over="tls"):
        self.is_websocket, self.elements = over == "websocket", collections.deque()
        port = {"tls": node.c2s_tls, "starttls": node.c2s, "websocket": node.web_tls}[over]
        self.socket = socket.create_connection((node.address, port), STEP_S)
        if over == "starttls":
            self.open("<starttls xmlns='urn:ietf:params:xml:ns:xmpp-tls'/>")
            self.next("proceed")
        context = ssl.create_default_context(cafile=node.authority)
        self.socket = context.wrap_socket(self.socket, server_hostname=DOMAIN)
        self.reader = self.socket.makefile("rb")
        if self.is_websocket:
            self.socket.sendall(
                f"GET /xmpp-websocket HTTP/1.1\r\nHost: {DOMAIN}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
                f"Sec-WebSocket-Key: {b64(bytes(16))}\r\nSec-WebSocket-Version: 13\r\n"
                "Sec-WebSocket-Protocol: xmpp\r\n\r\n".encode()
            )
            assert b" 101 " in self.reader.readline()
            while self.reader.readline().strip():
                pass

    def open(self, *elements, sender=None):
        """Sends the header and the elements in one write. Returns the features."""
        attributes = f"to='{DOMAIN}' version='1.0'" + (f" from='{sender}'" if sender else "")
        self.parser, self.depth = ElementTree.XMLPullParser(["start", "end"]), 0
        if self.is_websocket:
            self.send(f"<open xmlns='urn:ietf:params:xml:ns:xmpp-framing' {attributes}/>", *elements)
            self.next("open")
        else:
            self.send(f"<stream:stream xmlns='jabber:client' xmlns:stream='{STREAM}' {attributes}>", *elements)
        self.features = self.next("features")
        return self.features

    def send(self, *elements):
        parts = [element.encode() for element in elements]
        if self.is_websocket:
            parts = [self._frame(part) for part in parts]
        self.socket.sendall(b"".join(parts))

    @staticmethod
    def _frame(text):
        length = bytes([0x80 | len(text)]) if len(text) < 126 else struct.pack("!BH", 0xFE, len(text))
        return b"\x81" + length + bytes(4) + text

    def _read(self):
        if self.is_websocket:
            length = self.reader.read(2)[1]
            length = struct.unpack("!H", self.reader.read(2))[0] if length == 126 else length
            self.elements.append(ElementTree.fromstring(self.reader.read(length)))
            return
        data = self.socket.recv(65536)
        assert data, "the connection is closed"
        self.parser.feed(data)
        for event, element in self.parser.read_events():
            self.depth += 1 if event == "start" else -1
            if event == "end" and self.depth == 1:
                self.elements.append(element)

    def next(self, expected, skip=("r",)):
        """The next element, which must have the name `expected`. Those in `skip` are passed over."""
        while True:
            while not self.elements:
                self._read()
            element = self.elements.popleft()
            if name(element) == expected:
                return element
            assert name(element) in skip, f"expected <{expected}/>: {ElementTree.tostring(element)!r}"

    def success(self):
        """Reads `<success/>`, and the features unless the stream is resumed."""
        success = self.next("success", skip=())
        self.jid = success.findtext(f"{{{SASL2}}}authorization-identifier")
        if "resumed" not in names(success):
            self.features = self.next("features", skip=())
        return success

    def failure(self):
        """Reads `<failure/>` of SASL2, and returns its condition."""
        failure = self.next("failure")
        assert failure.tag == f"{{{SASL2}}}failure"
        assert failure[0].tag.startswith("{urn:ietf:params:xml:ns:xmpp-sasl}")
        return name(failure[0])

    def stream_error(self):
        return name(self.next("error", skip=("r", "presence"))[0])

    def body(self):
        """The text of the next message, or of the message that it is a copy of."""
        return self.next("message", skip=("r", "a", "presence")).findtext(".//{jabber:client}body")

    def end_point(self):
        """The data of tls-server-end-point, for a certificate that is signed with SHA-256."""
        return hashlib.sha256(self.socket.getpeercert(binary_form=True)).digest()

    def scram(self, account, *children, binding=None, meanwhile=lambda: None):
        """Logs in by SCRAM-SHA-256 (-PLUS with `binding`). Returns the challenge's attributes and `<success/>`."""
        header, first = ("p=tls-server-end-point,," if binding else "n,,"), f"n={account[0].partition('@')[0]},r=nonce"
        self.send(authenticate("SCRAM-SHA-256" + ("-PLUS" if binding else ""), (header + first).encode(), *children))
        challenge = base64.b64decode(self.next("challenge").text).decode()
        meanwhile()
        values = dict(part.split("=", 1) for part in challenge.split(","))
        salted = hashlib.pbkdf2_hmac("sha256", account[1].encode(), base64.b64decode(values["s"]), int(values["i"]))
        final = f"c={b64(header.encode() + (binding or b''))},r={values['r']}"
        signed, key = f"{first},{challenge},{final}".encode(), hmac.digest(salted, b"Client Key", "sha256")
        signature = hmac.digest(hashlib.sha256(key).digest(), signed, "sha256")
        proof = b64(bytes(a ^ b for a, b in zip(key, signature)))
        # The examples of XEP-0388 have whitespace around the data, and go-xmpp sends a newline after each element.
        self.send(f"<response xmlns='{SASL2}'>\n  {b64(f'{final},p={proof}'.encode())}\n</response>\n")
        success = self.success()
        verifier = hmac.digest(hmac.digest(salted, b"Server Key", "sha256"), signed, "sha256")
        assert success.findtext(f"{{{SASL2}}}additional-data") == b64(f"v={b64(verifier)}".encode())
        return values, success

    def drop(self):
        """Loses the connection without ending the stream."""
        self.reader.close()
        self.socket.close()
