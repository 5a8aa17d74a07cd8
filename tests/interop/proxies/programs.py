"""Starts each proxy with its configuration from the manual. As a script, it installs them."""

import os
import pathlib
import shutil
import subprocess
import sys
from unittest import mock

from harness import lab
from harness.machine import OWN, PRIVATE, Machine, recipe
from harness.node import ROOT

PAGE = "reverse-proxy.md"
CLIENTS = ROOT / "tests/interop/clients"
# Debian 12 has no Traefik, and an old Caddy.
CONDA = ROOT / "target/proxies"
HTTPS = (OWN, 443)


def install() -> None:
    packages = {"nginx": "usr/sbin/nginx", "haproxy": "usr/sbin/haproxy", "iproute2": "bin/ip"}
    lab.install(packages | {name: f"usr/bin/{name}" for name in ("chromium", "curl", "npm") if not shutil.which(name)})
    if not (CONDA / "bin/traefik").exists():
        if not shutil.which("micromamba"):
            sys.exit("install micromamba: Caddy and Traefik come from conda-forge")
        create = ["micromamba", "create", "-q", "-y", "-p", str(CONDA), "-c", "conda-forge"]
        subprocess.run([*create, "caddy=2.11", "traefik=3.7"], check=True)
    if subprocess.run(["npm", "ls"], cwd=CLIENTS, capture_output=True).returncode != 0:
        subprocess.run(["npm", "ci", "--silent"], cwd=CLIENTS, check=True)


def write(machine: Machine, name: str, config: str) -> str:
    path = machine.directory / name
    path.write_text(machine.localize(config))
    return str(path)


def start_nginx(machine: Machine) -> None:
    machine.nginx(recipe(PAGE, "map $host $althing {"))


def start_caddy(machine: Machine) -> None:
    # There is no ACME CA here.
    sites = recipe(PAGE, "example.org {").replace("{\n", f"{{\ntls {machine.node.certificate} {machine.node.key}\n")
    config = write(machine, "Caddyfile", "{\nskip_install_trust\n}\n" + sites)
    with mock.patch.dict(os.environ, PATH=f"{CONDA}/bin", HOME=str(machine.directory)):
        machine.spawn("caddy", HTTPS, "run", "--config", config)


def start_traefik(machine: Machine) -> None:
    routes = write(machine, "routes.toml", recipe(PAGE, "[http.routers]"))
    static = recipe(PAGE, "[entryPoints.websecure]").replace("/etc/traefik/althing.toml", routes)
    config = write(machine, "traefik.toml", "global.checkNewVersion = false\n" + static)
    with mock.patch.dict(os.environ, PATH=f"{CONDA}/bin"):
        machine.spawn("traefik", HTTPS, f"--configFile={config}")


def start_haproxy(machine: Machine) -> None:
    pem = "".join(pathlib.Path(file).read_text() for file in (machine.node.certificate, machine.node.key))
    web = recipe(PAGE, "global").replace("/etc/haproxy/example.org.pem", write(machine, "both.pem", pem))
    xmpp = recipe(PAGE, "listen xmpp").replace("bind :", f"bind {OWN}:").replace("10.0.1.1", PRIVATE)
    machine.spawn("haproxy", HTTPS, "-n", "200", "-f", write(machine, "haproxy.cfg", web + xmpp))


PROXIES = {"nginx": start_nginx, "caddy": start_caddy, "traefik": start_traefik, "haproxy": start_haproxy}

if __name__ == "__main__":
    install()
