"""The administrator and an invited friend, who know only what install.md and the invitation tell them."""

import asyncio
import html
import pathlib
import re
import tempfile
import urllib.parse
import urllib.request

import slixmpp

from harness.node import ROOT
from machine import WAIT_S, run, until

PICTURE = ROOT / "docs/images/invitation.png"


def download(url: str) -> bytes:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=WAIT_S) as answer:
        return bytes(answer.read())


class Client(slixmpp.ClientXMPP):
    """Finds the server by DNS and verifies its certificate. With a token, it first creates its account (XEP-0445)."""

    def __init__(self, jid: str, password: str, token: str | None = None) -> None:
        super().__init__(jid, password)
        self.token = token
        self.bodies: asyncio.Queue[str] = asyncio.Queue()
        self.add_event_handler("message", lambda message: self.bodies.put_nowait(message["body"]))
        if token:
            self.register_plugin("xep_0077")
            # The plugin would ask for the form before the token is sent.
            self.unregister_feature("register", 50)
            self.register_feature("register", self._register, order=50)

    async def _register(self, _features: object) -> None:
        # slixmpp holds back unknown requests until the login. If the token is refused, the registration fails.
        self.send_raw(f"<iq type='set' id='token'><preauth xmlns='urn:xmpp:pars:0' token='{self.token}'/></iq>")
        request = self.make_iq_set()
        request["register"]["username"], request["register"]["password"] = self.boundjid.user, self.password
        await request.send()

    async def log_in(self) -> "Client":
        self.connect()
        await self.wait_until("session_start", WAIT_S)
        await self.get_roster()
        self.send_presence()
        return self


def send_picture(jid: str, password: str, receiver: str) -> None:
    """Logs in with profanity, and sends a file as its user does."""
    with tempfile.TemporaryDirectory() as directory:
        tmux = ["tmux", "-S", pathlib.Path(directory, "tmux"), "-f", "/dev/null"]
        command = f"env XDG_CONFIG_HOME={directory} XDG_DATA_HOME={directory} TERM=screen profanity"
        run(*tmux, "new-session", "-d", "-x", 200, "-y", 50, command)

        def shows(text: str) -> bool:
            return text in run(*tmux, "capture-pane", "-pJ")

        def enter(line: str) -> None:
            run(*tmux, "send-keys", "-l", "--", line)
            run(*tmux, "send-keys", "Enter")

        def uploads() -> bool:
            # profanity refuses the command until it has discovered the service, and does not show when that is.
            enter(f"/sendfile {PICTURE}")
            return shows("Uploading") or shows("me: https://")

        try:
            until("profanity starts", lambda: shows("Type '/help'"))
            enter(f"/connect {jid}")
            until("profanity asks for the password", lambda: shows("Enter password:"))
            enter(password)
            until("profanity logs in", lambda: shows("logged in successfully"))
            enter(f"/msg {receiver}")
            until("profanity uploads", uploads)
            until("profanity sends the link", lambda: shows("me: https://"))
        except AssertionError:
            print(run(*tmux, "capture-pane", "-pJ"))
            raise
        finally:
            run(*tmux, "kill-server")


async def join_and_send_picture(link: str, admin: str, password: str) -> str:
    """A friend opens the link, creates an account, and sends the administrator a picture. Returns its URL."""
    uri = re.search(r'href="(xmpp:[^"]+)"', download(link).decode())
    assert uri, "the page has no link for a client"
    token = re.search(r"[?;]preauth=([^;]+)", html.unescape(uri[1]))
    assert token, uri[1]
    friend = f"friend@{slixmpp.JID(admin).domain}"
    receiver = await Client(admin, password).log_in()
    joined = await Client(friend, "a friend's password", urllib.parse.unquote(token[1])).log_in()
    while joined.client_roster[admin]["subscription"] != "both":
        await joined.get_roster()
    await joined.disconnect()
    await asyncio.to_thread(send_picture, friend, "a friend's password", admin)
    while not (url := await receiver.bodies.get()).startswith("https://"):
        pass
    await receiver.disconnect()
    assert download(url) == PICTURE.read_bytes()
    return url


async def log_in(jid: str, password: str) -> None:
    await (await Client(jid, password).log_in()).disconnect()
