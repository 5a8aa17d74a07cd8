"""A revocation also ends the tokens that an issuer has signed before it."""

import base64
import hmac
import json
import time
from pathlib import Path

from harness.endpoint import DOMAIN
from harness.node import Node
from harness.postgres import store_config
from harness.sources import attempt, failing_step

KEY = "a-shared-secret-of-32-characters!"
CONFIG = f"""
    [sources]
    tokens_beside_passwords = ["{DOMAIN}"]
    [[sources.jwt]]
    domain = "{DOMAIN}"
    keys_file = "jwt.key"
    issuer = "id"
    audience = "chat"
    """


def token(user: str, age_s: int) -> str:
    def encode(data: bytes) -> str:
        return base64.urlsafe_b64encode(data).rstrip(b"=").decode()

    now = int(time.time())
    claims = {"iss": "id", "aud": "chat", "sub": user, "iat": now - age_s, "exp": now + 600}
    text = ".".join(encode(json.dumps(part).encode()) for part in ({"alg": "HS256"}, claims))
    return f"{text}.{encode(hmac.digest(KEY.encode(), text.encode(), 'sha256'))}"


def test_a_stolen_token_ends_with_the_password_or_the_devices(tmp_path: Path) -> None:
    (tmp_path / "jwt.key").write_text(KEY)
    with store_config() as store, Node(tmp_path, store + CONFIG) as node:
        for verb, *options in (("revoke", "--all"), ("passwd", "--end-sessions", "--password-stdin")):
            account = node.add_user()
            stolen = token(account.user, age_s=10)
            assert attempt(node, account.jid, stolen) == "success"

            node.run("user", verb, account.jid, *options, stdin="a new password")
            assert attempt(node, account.jid, stolen) == "credentials-expired"
            assert failing_step(node, account.jid, stolen) == "account"
            assert attempt(node, account.jid, token(account.user, age_s=0)) == "success"
