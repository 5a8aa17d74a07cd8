"""Follows docs/operators/install.md on a fresh Debian, then upgrades, removes and purges the package. Needs root.

The commands and the DNS records are read from the page. With ALTHING_TARBALL, that file of `make dist` is installed
afterwards as docs/operators/install.md says. ALTHING_DEBIAN names another release than bookworm.
"""

import asyncio
import os
import pathlib
import re
import sys
import time

from harness.node import ROOT, binary
from machine import WAIT_S, Machine, enter_namespaces, run, until
from people import PICTURE, download, join_and_send_picture, log_in

DOMAIN, ADMIN, PASSWORD = "example.org", "admin@example.org", "the administrator's password"
CONFIG = "/etc/althing/althing.toml"
ANSWERS = {"[Y/n]": "y", "[y/N]": "y", "(y|n)?": "y", "Password:": PASSWORD, "Once more:": PASSWORD}
# On the scale of `systemd-analyze security`, from 0 to 100.
MOST_EXPOSURE = 20


def section(page: str, title: str) -> str:
    return (ROOT / "docs/operators" / page).read_text().split(f"\n## {title}")[1].split("\n## ")[0]


def commands(text: str) -> list[str]:
    return re.findall(r"^    (\S.*)", text, re.MULTILINE)


def follow(machine: Machine, text: str) -> str:
    """Types the commands of a part of the manual, and returns the output of the last."""
    shown = ""
    for command in commands(text):
        # The network has no mirror.
        shown = "" if command == "apt update" else machine.do(command, ANSWERS)
        print(f"# {command}\n{shown if command.startswith('althing') else ''}", end="", flush=True)
    return shown


def has_certificate() -> bool:
    try:
        return bool(download(f"https://{DOMAIN}/.well-known/host-meta"))
    except OSError:
        return False


def build(machine: Machine, revision: int) -> str:
    """Builds the package, and makes it the only one in the machine's working directory."""
    variables = [f"BINARY={binary()}", f"REVISION={revision}", f"OUTPUT={machine.directory}", "COMPRESSION=none"]
    deb = pathlib.Path(run("env", *variables, ROOT / "deploy/package/build", "deb").splitlines()[-1])
    machine.do("rm -f althing_*.deb")
    machine.put(f"srv/{deb.name}", deb.read_bytes())
    return str(deb)


def main_pid(machine: Machine) -> int:
    return int(machine.do("systemctl show --value -p MainPID althing"))


def serves(picture: str) -> None:
    """The account, the file and the certificate are there."""
    asyncio.run(log_in(ADMIN, PASSWORD))
    assert download(picture) == PICTURE.read_bytes()


def install(machine: Machine) -> str:
    """Returns the URL of the picture."""
    step = lambda number: section("install.md", f"{number}. ")
    follow(machine, step(1))
    assert machine.attempt("systemctl start althing")[0] != 0, "it starts without a configuration"
    printed = follow(machine, step(2))
    records = re.findall(r"^\| `(\S+)` \| (A|CNAME) \| `(\S+)`", step(3), re.MULTILINE)
    assert [(name, kind) for name, kind, _ in records] == re.findall(r"(\S+)\. +(A|CNAME) ", printed)
    options = {"A": "host-record", "CNAME": "cname"}
    machine.serve_dns([f"{options[kind]}={name},{value}" for name, kind, value in records])
    follow(machine, step(4))
    assert commands(step(5))[0] in printed
    follow(machine, step(5))
    assert "relays at" in machine.do("althing check calls") and "coturn: restarted" in printed
    link = re.search(r"https://\S+", follow(machine, step(7)))
    assert link
    return asyncio.run(asyncio.wait_for(join_and_send_picture(link[0], ADMIN, PASSWORD), WAIT_S))


def service_is_confined_and_reloads(machine: Machine) -> None:
    pid = main_pid(machine)
    assert machine.do(f"grep ^Uid /proc/{pid}/status").split()[1] == machine.do("id -u althing").strip()
    machine.do("apt-get install -y man-db")
    assert "--accept-terms" in machine.do("man althing init | cat")
    assert machine.do("systemd-analyze verify althing.service") == ""
    print(machine.do(f"systemd-analyze security --threshold={MOST_EXPOSURE} althing").strip().splitlines()[-1])
    machine.do(f"echo '[nonsense]' >> {CONFIG}")
    assert machine.attempt("systemctl reload althing")[0] != 0, "a refused configuration counts as reloaded"
    machine.do(f"sed -i '$d' {CONFIG} && systemctl reload althing")
    assert main_pid(machine) == pid
    machine.do("systemctl kill --signal=KILL althing")
    until("the service starts again", lambda: main_pid(machine) not in (0, pid) and has_certificate())


def root_leaves_usable_files(machine: Machine) -> None:
    machine.do("systemctl stop althing")
    machine.do(f"althing user add carol@{DOMAIN}", ANSWERS)
    machine.do("althing run & until althing stats; do sleep 0.2; done; kill $! && wait $!")
    assert machine.do("find /var/lib/althing ! -user althing") == ""
    machine.do(f"umask 077 && althing cert dev --dir /etc/althing/tls/dev --domain {DOMAIN}")
    machine.do("runuser -u althing -- test -r /etc/althing/tls/dev/server.key")
    machine.do("runuser -u nobody -- test ! -r /etc/althing/tls/dev/server.key && rm -r /etc/althing/tls")
    machine.do("systemctl start althing")
    asyncio.run(log_in(f"carol@{DOMAIN}", PASSWORD))


def upgrade_remove_and_purge(machine: Machine, picture: str) -> None:
    pid, config = main_pid(machine), machine.do(f"cat {CONFIG}")
    build(machine, 2)
    machine.do("apt install ./althing_*.deb")
    assert main_pid(machine) not in (0, pid), "the upgrade has not restarted the server"
    serves(picture)
    machine.do("apt remove althing", ANSWERS)
    assert main_pid(machine) == 0 and not has_certificate()
    assert machine.do(f"cat {CONFIG}") == config
    machine.do("apt install ./althing_*.deb && systemctl enable --now althing")
    serves(picture)
    assert "/var/lib/althing is not empty, and is kept" in machine.do("apt purge althing", ANSWERS)
    left = machine.do("find /etc /usr -name '*althing*' ! -name althing.service.d")
    assert left == "" and not has_certificate(), left


def install_tarball(machine: Machine, file: pathlib.Path) -> None:
    machine.do("rm -r /var/lib/althing && userdel althing")
    machine.put(f"srv/{file.name}", file.read_bytes())
    for text in (section("install.md", "Packages"), section("install.md", "2. "), section("install.md", "5. ")):
        follow(machine, text)
    asyncio.run(log_in(ADMIN, PASSWORD))


def main() -> None:
    if sys.argv[1:]:
        sys.exit(__doc__)
    enter_namespaces()
    began = time.monotonic()
    passed = lambda what: print(f"ok: {what} ({time.monotonic() - began:.0f} s)", flush=True)
    with Machine.open() as machine:
        deb = build(machine, 1)
        picture = install(machine)
        passed("install.md, up to an invited friend's picture")
        service_is_confined_and_reloads(machine)
        passed("the service is confined, reloads, and starts again after a crash")
        root_leaves_usable_files(machine)
        passed("commands of root leave files that the service can use")
        upgrade_remove_and_purge(machine, picture)
        passed("upgrade, remove and purge")
        if tarball := os.environ.get("ALTHING_TARBALL"):
            install_tarball(machine, pathlib.Path(tarball))
            passed("the tarball")
        uncompressed = "uses-no-compression-for-control-tarball,uses-no-compression-for-data-tarball"
        run("lintian", "--allow-root", "--fail-on", "error,warning", "--suppress-tags", uncompressed, deb)
        passed("lintian")


if __name__ == "__main__":
    main()
