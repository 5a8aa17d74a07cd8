"""ejabberd with its lasting data in PostgreSQL, which is filled by SQL."""

import asyncio
import contextlib
import http.client
import json
import pathlib
from collections.abc import Iterable

from day import history, stanzas
from day.ledger import Ledger
from day.phone import ANSWER_TIMEOUT_S, Phone
from day.plan import CONTACTS, Population
from day.subject import ADDRESSES, ITERATIONS, KEYS, SALT, Subject
from harness.node import SECRET
from harness.postgres import SUPERUSER
from harness.xmpp import b64
from servers import DATABASE_ADDRESS, EJABBERD_SCHEMA, BenchLab, Database

# Those of Debian's configuration that the phones use, and the archive. Further ones would only cost time.
MODULES: dict[str, object] = {
    **{f"mod_{name}": {} for name in "blocking caps carboncopy client_state disco offline ping privacy push".split()},
    "mod_push_keepalive": {},
    "mod_roster": {"versioning": True},
    # This timeout also runs after a silent push, which wakes no phone.
    "mod_stream_mgmt": {"resume_timeout": 3600, "resend_on_timeout": "if_offline"},
    "mod_mam": {"default": "always", "assume_mam_usage": True},
    "mod_muc": {"default_room_options": {"mam": True}},
}
# It reads the nodes of each contact at each login, whether or not the client wants notifications.
PUBSUB: dict[str, object] = {"mod_pubsub": {"plugins": ["flat", "pep"]}}
# The nodes that ejabberd has created for the first user are the model for those in the table `items`.
COPY_NODES = f"""
    CREATE TEMPORARY TABLE models AS SELECT * FROM pubsub_node WHERE host = '{stanzas.jid(0)}';
    INSERT INTO pubsub_node (host, node, parent, plugin)
        SELECT items.host, node, parent, plugin FROM items JOIN models USING (node) ORDER BY 1;
    CREATE TEMPORARY TABLE copies AS SELECT items.*, pubsub_node.nodeid AS copy, models.nodeid
        FROM items JOIN pubsub_node USING (host, node) JOIN models USING (node);
    INSERT INTO pubsub_node_option
        SELECT copy, name, val FROM copies JOIN pubsub_node_option USING (nodeid) ORDER BY 1;
    INSERT INTO pubsub_node_owner SELECT copy, host FROM copies JOIN pubsub_node_owner USING (nodeid);
    INSERT INTO pubsub_state SELECT copy, host, affiliation, subscriptions FROM copies JOIN pubsub_state USING (nodeid);
    INSERT INTO pubsub_item SELECT copy, id, host || '/{stanzas.RESOURCE}', creation, modification, xml
        FROM copies JOIN pubsub_item USING (nodeid);
    DROP TABLE items;
    """


class Ejabberd(Subject):
    database: Database

    def __init__(self, lab: BenchLab, database: Database, population: Population, nodes: int) -> None:
        self._lab, self.database, self.population = lab, database, population
        if not database.sql("SELECT to_regclass('users')"):
            database.sql(EJABBERD_SCHEMA.read_text())
        self._addresses = ADDRESSES[:nodes]
        configs = {address: self._configure(address, MODULES) for address in self._addresses}
        self.server = lab.start_ejabberd_nodes(configs, stanzas.DOMAIN)

    def _configure(self, address: str, modules: dict[str, object]) -> pathlib.Path:
        listeners: list[dict[str, object]] = [
            {"port": 5222, "module": "ejabberd_c2s"},
            {"port": 5223, "module": "ejabberd_c2s", "backlog": 1024, "tls": True},
            {"port": 5347, "module": "ejabberd_service", "hosts": {stanzas.PUSH_SERVICE: {"password": SECRET}}},
            {"port": 5280, "module": "ejabberd_http", "request_handlers": {"/api": "mod_http_api"}},
        ]
        config = {
            "hosts": [stanzas.DOMAIN],
            "loglevel": "warning",
            "acme": {"auto": False},
            "certfiles": [f"{self._lab.certificates / stanzas.DOMAIN}.{suffix}" for suffix in ("pem", "key")],
            "auth_method": "sql",
            "auth_password_format": "scram",
            "default_db": "sql",
            "sql_type": "pgsql",
            "sql_server": DATABASE_ADDRESS,
            "sql_database": self.database.name,
            "sql_username": SUPERUSER,
            # Each cache can hold all its entries. The default is 1,000.
            "cache_size": 2 * CONTACTS * self.population.size,
            "api_permissions": {"lab": {"who": {"ip": "127.0.0.0/8"}, "what": "*"}},
            "listen": [{"ip": address, **listener} for listener in listeners],
            "modules": modules,
        }
        path = self._lab.directory / f"ejabberd-{address.rpartition('.')[2]}.yml"
        path.write_text(json.dumps(config, indent=1))
        return path

    def _command(self, address: str, name: str, **arguments: object) -> None:
        with contextlib.closing(http.client.HTTPConnection(address, 5280, timeout=ANSWER_TIMEOUT_S)) as connection:
            connection.request("POST", f"/api/{name}", json.dumps(arguments))
            if (answer := connection.getresponse().read()) != b"0":
                raise RuntimeError(f"ejabberd has answered {name} with {answer!r}")

    def _copy(self, table: str, rows: Iterable[Iterable[object]]) -> None:
        path = self._lab.directory / "rows"
        with path.open("w") as file:
            file.writelines("\t".join(map(str, row)) + "\n" for row in rows)
        self.database.sql(f"COPY {table} FROM '{path}'")

    async def _publish_models(self) -> None:
        phone, profile = Phone(0, self.server.endpoints, Ledger()), stanzas.Profile()
        await phone.log_in()
        for node in profile.ids:
            await phone.ask("set", profile.publication(node))
        await phone.log_out()

    def archive_id(self, user: int, position: int) -> str:
        return str(history.millis_of(self.population, user, position) * 1000)

    def fill(self) -> None:
        population, users = self.population, range(self.population.size)
        accounts = ([f"user{user}", b64(KEYS.stored), b64(KEYS.server), b64(SALT), ITERATIONS] for user in users)
        self._copy("users (username, password, serverkey, salt, iterationcount)", accounts)
        self.create_rooms()
        self.end_ramp_up()
        asyncio.run(self._publish_models())
        items = (
            [stanzas.jid(user), node, profile.ids[node], payload]
            for user in users[1:]
            for profile in [stanzas.Profile()]
            for node, payload in profile.payloads.items()
        )
        self.database.sql("CREATE UNLOGGED TABLE items (host text, node text, id text, xml text)")
        self._copy("items", items)
        self.database.sql(COPY_NODES)
        contacts = (
            [f"user{user}", stanzas.jid(contact), f"User {contact}", "B", "N", "", "N", "", "item"]
            for user in users
            for contact in population.contacts(user)
        )
        self._copy(
            "rosterusers (username, jid, nick, subscription, ask, askmessage, server, subscribe, type)", contacts
        )
        messages = (
            [f"user{user}", millis * 1000, f"{peer}/{stanzas.RESOURCE}", peer, xml, "", "chat", ""]
            for user, _, sender, millis, xml in history.messages(population)
            for peer in [stanzas.jid(sender)]
        )
        # An index is built faster than it is kept up to date.
        indexes = "FROM pg_indexes WHERE tablename = 'archive'"
        definitions = self.database.sql(f"SELECT indexdef || ';' {indexes}")
        self.database.sql(f"SELECT 'DROP INDEX ' || indexname {indexes} \\gexec")
        self._copy("archive (username, timestamp, peer, bare_peer, xml, txt, kind, nick)", messages)
        self.database.sql(definitions)

    def end_ramp_up(self) -> None:
        for address in self._addresses:
            self._configure(address, MODULES | PUBSUB)
            self._command(address, "reload_config")

    def expire(self, days: int) -> None:
        self._command(self._addresses[0], "delete_old_mam_messages", type="all", days=days)
