"""Compares Debian's ejabberd and Prosody each with the Althing that `init --from` makes of it. Needs root.

It fails on a difference that is not in differences.toml or differences/PEER*.toml, and if one of the latter is gone.
"""

# A site's apps come from one server, and may rely on behaviour that the other lacks. This target starts Debian's
# ejabberd or Prosody, runs `althing init --from` on its configuration, and compares the two servers. The configuration
# is Debian's own, without rate limits and with registration, archives, uploads, push and calls
# (`tests/interop/comparison/sites.py`).
#
# If an installed app would break, fix the difference instead. A habit that departs from a standard becomes a setting
# that `init --from` writes. An entry that no longer occurs also fails the run.
#
# Scripts for one peer, such as `habits.py`, are registered in `ONLY_WITH` in `migrated.py`. A step with an unlisted
# difference waits 5 s for late stanzas; `ALTHING_COMPARISON_PATIENCE_S=0.5` shortens that while you write a script.

import sys

import habits
import mucsub
from harness.lab import enter_namespaces
from known import FILE, Known
from run import PEER_PACKAGES, SCRIPTS, Scripts, choose, command_line, compare
from sites import Site

# The modules with scripts for what only one peer does.
ONLY_WITH = {"ejabberd": [habits, mucsub], "prosody": []}


def scripts_for(peer: str) -> Scripts:
    return SCRIPTS | {script.__name__: script for module in ONLY_WITH[peer] for script in module.SCRIPTS}


def main() -> int:
    parser = command_line(__doc__)
    parser.add_argument("--peer", choices=ONLY_WITH, help="default: one after the other")
    arguments = parser.parse_args()
    peers = [arguments.peer] if arguments.peer else list(ONLY_WITH)
    chosen = choose(parser, arguments.scripts, {title: it for peer in peers for title, it in scripts_for(peer).items()})
    enter_namespaces(PEER_PACKAGES)
    failed = []
    for peer in peers:
        scripts = {title: script for title, script in chosen.items() if title in scripts_for(peer)}
        if not scripts:
            continue
        print(f"comparing with {peer}", flush=True)
        known = Known(sorted(FILE.with_suffix("").glob(f"{peer}*.toml")), tolerated=[FILE])
        with Site.open("certs") as site:
            endpoint = site.start_peer(peer)
            with site.migrate(peer) as node:
                site.until_ready()
                if not compare(scripts, [node, endpoint], known, arguments):
                    failed.append(peer)
    if failed:
        print(f"FAILED: the comparison with {' and '.join(failed)}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
