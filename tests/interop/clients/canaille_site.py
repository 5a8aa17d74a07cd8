"""Canaille with one client and one person, in its own environment. A line on the standard input locks the person.

python canaille_site.py SITE-AS-JSON
"""

import datetime
import json
import secrets
import sys
import threading
from urllib.parse import urlsplit

from canaille import create_app
from canaille.app import models

site = json.loads(sys.argv[1])
url, scim, now = urlsplit(site["issuer"]), site.get("scim"), datetime.datetime.now(datetime.UTC)
app = create_app(
    {
        "SECRET_KEY": secrets.token_hex(),
        "SERVER_NAME": url.netloc,
        "PREFERRED_URL_SCHEME": "http",
        # Its scripts replace a field while the test is submitting it.
        "CANAILLE": {"DATABASE": "sql", "JAVASCRIPT": False, "HTMX": False},
        "CANAILLE_SQL": {"DATABASE_URI": f"sqlite:///{site['directory']}/canaille.sqlite"},
        "CANAILLE_SCIM": {"ENABLE_CLIENT": bool(scim)},
        # Its SCIM client sends this id as `externalId`, and provisions trusted clients before any login.
        "CANAILLE_OIDC": {"USERINFO_MAPPING": {"SUB": "{{ user.id }}"}, "TRUSTED_DOMAINS": [urlsplit(scim).hostname]}
        if scim
        else {},
    }
)
backend = app.backend

with app.app_context(), backend.session():
    client = models.Client(
        **{key: site[key] for key in ("client_id", "client_secret", "redirect_uris")},
        client_name="Althing",
        client_uri=scim,
        grant_types=["authorization_code", "refresh_token"],
        response_types=["code"],
        scope=["openid", "profile", "email", "groups"],
        token_endpoint_auth_method="client_secret_basic",
    )
    backend.save(client)
    client.audience = [client]
    backend.save(client)
    if scim:
        token = {"token_id": "scim", "access_token": site["scim_token"], "issue_date": now, "lifetime": 3600}
        backend.save(models.Token(client=client, audience=[client], **token))
    # Users can edit the display name, which Canaille sends as `preferred_username`.
    names = {"user_name": site["user"], "formatted_name": site["name"], "family_name": "Test", "display_name": "boss"}
    user = models.User(**names, emails=[site["email"]], password=site["password"])
    backend.save(user)
    backend.save(models.Group(display_name=site["group"], members=[user]))

threading.Thread(target=app.run, args=(url.hostname, url.port), daemon=True).start()
for _ in sys.stdin:
    with app.app_context(), backend.session():
        user = backend.get(models.User, user_name=site["user"])
        user.lock_date = now
        backend.save(user)
