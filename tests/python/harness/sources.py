"""Logins and commands for the tests of sources of accounts."""

import json
import re
import subprocess
import urllib.request

from harness.client import STREAM, Client, b64, bind, name, plain
from harness.node import DOMAIN, binary
from harness.slix import STEP_S

SASL = "urn:ietf:params:xml:ns:xmpp-sasl"


class Login(Client):
    """A stream to the domain of `jid`, before the login."""

    def __init__(self, node, jid):
        super().__init__(node)
        self.user, _, self.domain = jid.rpartition("@")
        self.open()

    def send(self, *elements):
        header = f"<stream:stream xmlns='jabber:client' xmlns:stream='{STREAM}' to='"
        super().send(*(element.replace(header + DOMAIN, header + self.domain) for element in elements))

    def mechanisms(self):
        """All mechanisms in the features, also those of SASL2 and for tokens of devices."""
        return {element.text for element in self.features.iter() if name(element) == "mechanism"}

    def begin(self, mechanism, message):
        self.send(f"<auth xmlns='{SASL}' mechanism='{mechanism}'>{b64(message.encode())}</auth>")
        return self

    def any(self):
        while not self.elements:
            self._read()
        return self.elements.popleft()

    def result(self):
        """ "success", or the condition of the failure. Closes the connection."""
        answer = self.any()
        self.drop()
        return name(answer[0] if name(answer) == "failure" else answer)

    def ask(self, kind, payload):
        """Sends a request to the server. Returns "result", or the condition of the error."""
        self.send(f"<iq type='{kind}' id='ask' to='{self.domain}'>{payload}</iq>")
        answer = self.next("iq", skip=("presence",))
        return "result" if answer.get("type") == "result" else condition(answer)

    def chat(self, to, *texts):
        self.send(*(f"<message type='chat' to='{to}'><body>{text}</body></message>" for text in texts))

    def refusal(self):
        """The condition of the next message, which must be an error."""
        return condition(self.next("message", skip=("presence",)))

    def settle(self):
        """Waits until the server has handled all earlier stanzas. None of them may be refused."""
        assert self.ask("get", "<ping xmlns='urn:xmpp:ping'/>") == "result"


def condition(stanza):
    return name(stanza.find("{jabber:client}error")[0])


def begin_plain(node, jid, password):
    login = Login(node, jid)
    return login.begin("PLAIN", f"\0{login.user}\0{password}")


def attempt(node, jid, password):
    """The result of a login by PLAIN."""
    return begin_plain(node, jid, password).result()


def session(node, jid, password, *children):
    """An available session, by SASL2."""
    login = Login(node, jid)
    login.send(plain((jid, password), bind(), *children), "<presence/>")
    login.answer = login.success()
    return login


def althing(node, *words, stdin=""):
    """Runs a command. Returns whether it has succeeded, and all its output."""
    command = [binary(), *words, "--config", str(node.directory / "althing.toml")]
    done = subprocess.run(command, input=stdin, text=True, capture_output=True, timeout=STEP_S)
    return done.returncode == 0, done.stdout + done.stderr


def failing_step(node, jid, password):
    """The step at which `althing check login` fails, or None."""
    works, output = althing(node, "check", "login", jid, "--password-stdin", "--json", stdin=password)
    assert output.startswith("{"), output
    report = json.loads(output.splitlines()[0])
    assert report["works"] == works and (works or report["steps"][-1]["cure"])
    return None if works else report["steps"][-1]["name"]


def metric(node, series):
    with urllib.request.urlopen(f"http://{node.address}:{node.http}/metrics", timeout=STEP_S) as answer:
        return float(re.search(f"^{re.escape(series)} (.*)", answer.read().decode(), re.MULTILINE)[1])


def configure(node, domains, text):
    """Gives the node these domains besides its own, and replaces the text of an earlier call."""
    file, mark = node.directory / "althing.toml", "\n# Sources\n"
    own = file.read_text().partition(mark)[0]
    own = re.sub(r"domains = .*", f"domains = {json.dumps([DOMAIN, *domains])}", own, count=1)
    file.write_text(own + mark + text)
