"""PyPI's `ejabberdapi` works with a new URL and secret. `make test-api` runs this."""

import pytest
from ejabberdapi import Ejabberd, EjabberdUnauthorizedError

from harness.api import API, Api
from harness.client import Client
from harness.endpoint import DOMAIN, Account
from harness.node import Node


def test_all_its_calls_work(tmp_path, monkeypatch):
    def connect(url, secret):
        settings = f"api_base_url: {url}/v0\nlocal_vhost: {DOMAIN}\nadmin_account: admin\nadmin_pass: {secret}\n"
        (tmp_path / "secrets/ejabberd_secrets.txt").write_text(settings)
        return Ejabberd()

    (tmp_path / "secrets").mkdir()
    monkeypatch.chdir(tmp_path)
    with Node(tmp_path, API) as node:
        api, ann = Api(node), Account.unique("ann")
        with pytest.raises(EjabberdUnauthorizedError):
            connect(api.url, "wrong").status()
        library = connect(api.url, api.key)
        assert "is started" in library.status()
        assert [library.register(ann.user, DOMAIN, ann.password)[0] for _ in range(2)] == [True, False]
        client = Client(node).open().log_in(ann, resource="phone")
        assert library.user_sessions_info(ann.user, DOMAIN).resource == "phone"
        stats = library.stats()
        assert (stats.registeredusers, stats.onlineusers, stats.onlineusersnode) == (1, 1, 1)
        assert library.unregister(ann.user, DOMAIN) == (True, False)
        client.stream_error()
        assert not library.check_account(ann.user, DOMAIN)
