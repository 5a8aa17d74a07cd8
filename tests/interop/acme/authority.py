"""Debian's pebble with its DNS server, behind a proxy that records requests and can replace answers."""

import http.client
import http.server
import json
import os
import shutil
import socket
import ssl
import subprocess
import threading

from harness.certificates import Authority
from harness.node import free_address
from harness.wait import TIMEOUT_S, until

# The port at which pebble verifies names, instead of 80.
CHALLENGE_PORT = 5002
PEBBLE_PORT, MANAGEMENT_PORT, DNS_PORT, DNS_MANAGEMENT_PORT = 14000, 15000, 8053, 8055


class Pebble:
    """Issues certificates that are valid for `lifetime` seconds. It knows only the names that `resolve` has added."""

    def __init__(self, directory, lifetime=90 * 24 * 3600):
        assert shutil.which("pebble"), "pebble is needed: apt-get install pebble"
        self.directory, self.address = directory, free_address()
        self.url = f"https://localhost:{self._free_port()}/dir"
        # The paths of all requests so far.
        self.requests = []
        # Gets the path of a request and a function that forwards it. Returns status, header fields and body.
        self.intercept = lambda path, forward: forward()
        self.proxy = self.pebble = None
        # The CA of pebble's own port. The root of the certificates that it issues is in `root`.
        self.tls = Authority(directory)
        self.tls.issue(["localhost"])
        self.ca, self.root = self.tls.path, directory / "root.pem"
        settings = {
            "listenAddress": f"{self.address}:{PEBBLE_PORT}",
            "managementListenAddress": f"{self.address}:{MANAGEMENT_PORT}",
            "certificate": str(directory / "server.pem"),
            "privateKey": str(directory / "server.key"),
            "httpPort": CHALLENGE_PORT,
            "tlsPort": 5001,
            "certificateValidityPeriod": lifetime,
            "domainBlocklist": ["forbidden.test"],
        }
        (directory / "pebble.json").write_text(json.dumps({"pebble": settings}))
        off = ["-http01=", "-https01=", "-tlsalpn01=", "-defaultIPv4=", "-defaultIPv6="]
        ports = [f"-dns01={self.address}:{DNS_PORT}", f"-management={self.address}:{DNS_MANAGEMENT_PORT}"]
        self.dns = self._spawn(["pebble-challtestsrv", *off, *ports], DNS_MANAGEMENT_PORT)

    def _free_port(self):
        with socket.create_server(("127.0.0.1", 0)) as probe:
            self.port = probe.getsockname()[1]
        return self.port

    def _spawn(self, command, port):
        # One nonce in twenty is refused, as by default.
        environment = {**os.environ, "PEBBLE_VA_NOSLEEP": "1", "PEBBLE_AUTHZREUSE": "0"}
        with open(self.directory / "log", "ab") as log:
            process = subprocess.Popen(command, stdout=log, stderr=log, env=environment)

        def listens():
            with socket.socket() as probe:
                return probe.connect_ex((self.address, port)) == 0

        until(listens, f"{command[0]} listens")
        return process

    def _send(self, port, method, path, body=None, headers=None):
        context = ssl.create_default_context(cafile=self.ca)
        context.check_hostname = False
        connection = http.client.HTTPSConnection(self.address, port, context=context, timeout=TIMEOUT_S)
        try:
            connection.request(method, path, body, headers or {})
            answer = connection.getresponse()
            return answer.status, answer.getheaders(), answer.read()
        finally:
            connection.close()

    def start(self):
        """Starts with a new root certificate and without accounts, and accepts connections."""
        self.stop()
        dns = f"{self.address}:{DNS_PORT}"
        command = ["pebble", "-strict", "-config", str(self.directory / "pebble.json"), "-dnsserver", dns]
        self.pebble = self._spawn(command, PEBBLE_PORT)
        self.root.write_bytes(self._send(MANAGEMENT_PORT, "GET", "/roots/0")[2])
        self._open_proxy()

    def _open_proxy(self):
        authority = self

        class Handler(http.server.BaseHTTPRequestHandler):
            def answer(self):
                body = self.rfile.read(int(self.headers.get("Content-Length", 0))) or None
                authority.requests.append(self.path)
                request = (PEBBLE_PORT, self.command, self.path, body, dict(self.headers))
                status, fields, content = authority.intercept(self.path, lambda: authority._send(*request))
                self.send_response_only(status)
                for name, value in fields:
                    if name.lower() not in ("content-length", "transfer-encoding"):
                        self.send_header(name, value)
                self.send_header("Content-Length", str(len(content)))
                self.end_headers()
                self.wfile.write(content)

            do_GET = do_HEAD = do_POST = answer

        context = self.tls.server_context()
        self.proxy = http.server.ThreadingHTTPServer(("127.0.0.1", self.port), Handler)
        self.proxy.socket = context.wrap_socket(self.proxy.socket, server_side=True, do_handshake_on_connect=False)
        # Nodes are killed in the middle of requests.
        self.proxy.handle_error = lambda *_: None
        threading.Thread(target=self.proxy.serve_forever, daemon=True).start()

    def resolve(self, name, address):
        """Lets `name` lead to `address`, and to no other."""
        for path, fields in (("/clear-a", {}), ("/add-a", {"addresses": [address]})):
            connection = http.client.HTTPConnection(self.address, DNS_MANAGEMENT_PORT, timeout=TIMEOUT_S)
            connection.request("POST", path, json.dumps({"host": f"{name}.", **fields}))
            assert connection.getresponse().status == 200
            connection.close()

    def logged(self, text):
        """How often pebble has logged `text`."""
        return (self.directory / "log").read_text(errors="replace").count(text)

    @property
    def orders(self):
        """The number of orders that pebble has accepted."""
        return self.logged("Added order")

    @property
    def issued(self):
        """The number of certificates that pebble has issued."""
        return self.logged("Issued certificate serial")

    def stop(self):
        """Refuses connections from now on."""
        if self.proxy:
            self.proxy.shutdown()
            self.proxy.server_close()
        if self.pebble:
            self.pebble.kill()
            self.pebble.wait()
        self.proxy = self.pebble = None

    def end(self):
        """Ends all processes."""
        self.stop()
        self.dns.kill()
        self.dns.wait()
