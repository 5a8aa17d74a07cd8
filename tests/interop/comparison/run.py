"""Plays the same client scripts on Althing, Prosody and ejabberd, and compares what the clients receive. Needs root.

It fails if the peers agree and Althing differs, unless differences.toml lists that, and if a listed difference is gone.
"""

import argparse
import contextlib
import sys
import traceback
from collections.abc import Callable

import accounts
import iphone
import messages
import rooms
from harness.lab import PACKAGES, Lab, enter_namespaces
from harness.node import SECRET, Node
from known import FILE, Known
from player import Play

SCRIPTS: dict[str, Callable[[Play], None]] = {
    script.__name__: script for module in (accounts, messages, rooms, iphone) for script in module.SCRIPTS
}
# It is only announced.
TURN = "turn.example.org"
# The peers have the modules of Debian's configurations, and those that apps need for push, calls and room avatars.
PROSODY_MODULES = "admin_adhoc bookmarks cloud_notify csi_simple lastactivity private time turn_external vcard4 version"
PROSODY_ROOM_MODULES = "muc_moderation vcard_muc"
PROSODY_OPTIONS = f'turn_external_host = "{TURN}"; turn_external_secret = "{SECRET}"'
EJABBERD_MODULES = {
    **dict.fromkeys(
        "adhoc avatar client_state last private push push_keepalive time vcard_xupdate version".split(), ""
    ),
    "mam": "default: always, assume_mam_usage: true",
    # Otherwise nobody would be a visitor in a moderated room.
    "muc": "default_room_options: {mam: true, moderated: false, members_by_default: false}",
    "pubsub": 'plugins: [flat, pep], force_node_config: {"storage:bookmarks": {access_model: whitelist}}',
    "roster": "versioning: true",
    "stream_mgmt": "resend_on_timeout: if_offline",
    "stun_disco": f'secret: "{SECRET}", services: [{{host: {TURN}, type: stun, transport: udp}},'
    f" {{host: {TURN}, type: turn, transport: udp}}]",
}
ALTHING = f"""
    components.external = [{{ domain = "push.althing.test", secret = "{SECRET}" }}]
    services.external = [
        {{ type = "stun", host = "{TURN}", port = 3478, transport = "udp" }},
        {{ type = "turn", host = "{TURN}", port = 3478, transport = "udp", secret = "{SECRET}" }},
    ]
    """


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("scripts", nargs="*", help=f"default: all of {', '.join(SCRIPTS)}")
    parser.add_argument("--verbose", action="store_true", help="print what the clients receive in every step")
    arguments = parser.parse_args()
    if unknown := set(arguments.scripts) - set(SCRIPTS):
        parser.error(f"unknown scripts: {', '.join(unknown)}")
    enter_namespaces(PACKAGES | {"prosody-modules": "usr/lib/prosody/modules/mod_cloud_notify*"})
    known, steps, failures = Known(FILE.read_text()), 0, 0
    broken: list[str] = []
    with Lab.open("certs") as lab:
        prosody = lab.prosody(
            more_modules=PROSODY_MODULES.split(), room_modules=PROSODY_ROOM_MODULES.split(), options=PROSODY_OPTIONS
        )
        ejabberd = lab.ejabberd(EJABBERD_MODULES)
        with Node(lab.directory / "althing", ALTHING, "althing.test") as node:
            lab.until_ready()
            endpoints = [node, *prosody.endpoints, *ejabberd.endpoints]
            for title in dict.fromkeys(arguments.scripts or SCRIPTS):
                with contextlib.closing(Play(title, endpoints, known, arguments.verbose)) as play:
                    try:
                        SCRIPTS[title](play)
                    except (AssertionError, OSError):
                        print(f"FAILED: {title}\n{traceback.format_exc()}")
                        broken.append(title)
                print(f"{title}: {play.steps} steps, {play.failures} unlisted differences", flush=True)
                steps, failures = steps + play.steps, failures + play.failures
    stale = known.stale(arguments.scripts or None)
    for entry in stale:
        print(f"STALE: {entry.step}\n  {entry.difference}")
    print(f"comparison: {steps} steps, {failures} unlisted differences, {len(stale)} stale entries in {FILE.name}")
    if broken:
        print(f"these scripts did not finish: {', '.join(broken)}")
    return 1 if failures or stale or broken else 0


if __name__ == "__main__":
    sys.exit(main())
