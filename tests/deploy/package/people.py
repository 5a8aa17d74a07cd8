"""The administrator and an invited friend, who know only what install.md and the invitation tell them."""

import asyncio
import html
import pathlib
import re
import tempfile
import urllib.parse
import urllib.request

from harness.endpoint import Account
from harness.node import ROOT
from harness.slix import SlixClient
from harness.xmpp import iq
from machine import WAIT_S, run, until

PICTURE = ROOT / "docs/images/invitation.png"


def download(url: str) -> bytes:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=WAIT_S) as answer:
        return bytes(answer.read())


class Invitee(SlixClient):
    """Creates its account with the token of an invitation before it logs in (XEP-0445)."""

    def __init__(self, account: Account, token: str) -> None:
        super().__init__(None, account, register=True)
        self.token = token
        # The plugin would ask for the form before the token is sent.
        self.unregister_feature("register", 50)
        self.register_feature("register", self.register_account, order=50)

    async def register_account(self, features: object) -> None:
        # slixmpp holds back unknown requests until the login. If the token is refused, the registration fails.
        self.send_raw(iq("set", f"<preauth xmlns='urn:xmpp:pars:0' token='{self.token}'/>"))
        await super().register_account(features)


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
    friend = Account(f"friend@{admin.partition('@')[2]}", "a friend's password")
    receiver = await SlixClient(None, Account(admin, password)).log_in()
    joined = await Invitee(friend, urllib.parse.unquote(token[1])).log_in()
    await joined.contact(admin, "both")
    await joined.log_out()
    await asyncio.to_thread(send_picture, *friend, admin)
    while not (url := str((await receiver.message())["body"])).startswith("https://"):
        pass
    await receiver.log_out()
    assert download(url) == PICTURE.read_bytes()
    return url


async def log_in(jid: str, password: str) -> None:
    await (await SlixClient(None, Account(jid, password)).log_in()).log_out()
