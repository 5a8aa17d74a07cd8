"""Plays the same client scripts on Althing, Prosody and ejabberd, and compares what the clients receive. Needs root.

It fails if the peers agree and Althing differs, unless differences.toml lists that, and if a listed difference is gone.
"""

import argparse
import contextlib
import sys
import traceback
from collections.abc import Callable, Sequence

import accounts
import iphone
import messages
import rooms
from harness.endpoint import Endpoint
from harness.lab import PACKAGES, Lab, enter_namespaces
from harness.node import SECRET, Node
from known import FILE, Known
from player import Play

Scripts = dict[str, Callable[[Play], None]]
SCRIPTS: Scripts = {
    script.__name__: script for module in (accounts, messages, rooms, iphone) for script in module.SCRIPTS
}
PEER_PACKAGES = PACKAGES | {"prosody-modules": "usr/lib/prosody/modules/mod_cloud_notify*"}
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
    # As with the peers, a room that nobody has configured ends with its last occupant.
    rooms.default_persistent = false
    components.external = [{{ domain = "push.althing.test", secret = "{SECRET}" }}]
    services.external = [
        {{ type = "stun", host = "{TURN}", port = 3478, transport = "udp" }},
        {{ type = "turn", host = "{TURN}", port = 3478, transport = "udp", secret = "{SECRET}" }},
    ]
    """


def choose(parser: argparse.ArgumentParser, titles: Sequence[str], scripts: Scripts) -> Scripts:
    """The scripts that the command line names, or all."""
    if unknown := set(titles) - set(scripts):
        parser.error(f"unknown scripts: {', '.join(unknown)}. These exist: {', '.join(scripts)}")
    return {title: scripts[title] for title in titles or scripts}


def compare(scripts: Scripts, endpoints: Sequence[Endpoint], known: Known, arguments: argparse.Namespace) -> bool:
    """Plays the scripts. Returns whether all have finished, with exactly the listed differences."""
    steps = failures = 0
    broken: list[str] = []
    for title, script in scripts.items():
        with contextlib.closing(Play(title, endpoints, known, arguments.verbose)) as play:
            try:
                script(play)
            except (AssertionError, OSError):
                print(f"FAILED: {title}\n{traceback.format_exc()}")
                broken.append(title)
        print(f"{title}: {play.steps} steps, {play.failures} unlisted differences", flush=True)
        steps += play.steps
        failures += play.failures
    stale = known.stale(arguments.scripts or None)
    for entry in stale:
        print(f"STALE: {entry.step}\n  {entry.difference}")
    print(f"comparison: {steps} steps, {failures} unlisted differences, {len(stale)} stale entries")
    if broken:
        print(f"these scripts did not finish: {', '.join(broken)}")
    return not (failures or stale or broken)


def command_line(description: str | None) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("scripts", nargs="*", help="default: all")
    parser.add_argument("--verbose", action="store_true", help="print what the clients receive in every step")
    return parser


def main() -> int:
    parser = command_line(__doc__)
    arguments = parser.parse_args()
    scripts = choose(parser, arguments.scripts, SCRIPTS)
    enter_namespaces(PEER_PACKAGES)
    with Lab.open("certs") as lab:
        prosody = lab.prosody(
            more_modules=PROSODY_MODULES.split(), room_modules=PROSODY_ROOM_MODULES.split(), options=PROSODY_OPTIONS
        )
        ejabberd = lab.ejabberd(EJABBERD_MODULES)
        with Node(lab.directory / "althing", ALTHING, "althing.test") as node:
            lab.until_ready()
            endpoints = [node, *prosody.endpoints, *ejabberd.endpoints]
            return 0 if compare(scripts, endpoints, Known([FILE]), arguments) else 1


if __name__ == "__main__":
    sys.exit(main())
