"""Three Althing nodes federate with Prosody and ejabberd. Needs root.

    run.py [MODE [PATTERN]]

Without arguments, all checks run in the mode `mixed`, and a short exchange in the other modes of lab.py. With a mode,
all checks run in it, or those whose title matches the regular expression. The mode `certs` ends with the spam drill.
"""

# `ALTHING_INTEROP_LOGS` names an existing folder for the logs of the servers. With `ALTHING_INTEROP_LEVEL=debug`,
# Prosody and ejabberd log their XML.

import asyncio
import contextlib
import functools
import logging
import re
import sys
import time
import traceback
from collections.abc import Awaitable, Callable

from checks import BOTH_WAYS, ONE_WAY, exchange
from harness.lab import Lab, Server, enter_namespaces
from harness.wait import TIMEOUT_S
from relay import relays
from spam_drill import spam_drill
from trust import dialback_replaces_certificate, refusal_and_exception
from user import Clients

MODES = ("certs", "serverauth", "dialback", "relayed", "mixed")
CHECK_TIMEOUT_S = 5 * TIMEOUT_S
# More would only make each of them slower.
CHECKS_AT_ONCE = 4
# It blocks Prosody, so it runs after all other checks of its mode.
DRILL = "certs: spam drill with Prosody"

Check = Callable[[Clients, Server, Server], Awaitable[None]]
# These checks begin their modes, for one peer after the other.
TRUST_CHECKS = {"dialback": refusal_and_exception, "relayed": dialback_replaces_certificate}


async def run_check(title: str, check: Check, here: Server, there: Server, turns: asyncio.Semaphore) -> bool:
    """Runs a check and prints its result."""
    async with turns:
        clients, began = Clients(), time.monotonic()
        try:
            await asyncio.wait_for(check(clients, here, there), CHECK_TIMEOUT_S)
        except Exception:
            print(f"FAILED: {title}\n{traceback.format_exc()}", flush=True)
            return False
        finally:
            clients.close()
        print(f"ok: {title} ({time.monotonic() - began:.1f} s)", flush=True)
        return True


async def run_checks(mode: str, ours: Server, peers: list[Server], is_whole: bool, pattern: str) -> list[bool]:
    """Runs the checks of a mode."""
    turns, runs = asyncio.Semaphore(CHECKS_AT_ONCE), []
    for check in BOTH_WAYS + ONE_WAY if is_whole else [exchange]:
        for peer in peers:
            for here, there in [(ours, peer), (peer, ours)] if check in BOTH_WAYS else [(ours, peer)]:
                title = f"{mode}: {check.__name__} from {here.domain} to {there.domain}"
                if re.search(pattern, title):
                    runs.append(run_check(title, check, here, there, turns))
    return list(await asyncio.gather(*runs))


async def run_trust_checks(lab: Lab, ours: Server, peers: list[Server]) -> list[bool]:
    """Runs the mode's check of certificates, and then admits the peers if that is necessary."""
    passed = []
    if check := TRUST_CHECKS.get(lab.mode):
        for peer in peers:
            title = f"{lab.mode}: {check.__name__} with {peer.domain}"
            passed.append(await run_check(title, functools.partial(check, lab), ours, peer, asyncio.Semaphore()))
    if lab.mode == "dialback":
        lab.reload(ours.domain, f"insecure_domains = {[peer.domain for peer in peers]}")
    return passed


def main() -> int:
    chosen, pattern = [*sys.argv[1:], "", ""][:2]
    if chosen not in ("", *MODES):
        sys.exit(__doc__)
    enter_namespaces()
    # The tasks of aborted clients would each be reported at the end.
    logging.getLogger("asyncio").setLevel(logging.CRITICAL)
    # It warns of each new device that its list does not have yet.
    logging.getLogger("omemo").setLevel(logging.ERROR)
    results: list[bool] = []
    for mode in [chosen] if chosen else MODES:
        with Lab.open(mode) as lab, contextlib.ExitStack() as cleanup:
            peers = [lab.prosody()] if mode == "serverauth" else [lab.prosody(), lab.ejabberd()]
            ours = lab.althing("althing.test")
            if mode == "relayed":
                cleanup.enter_context(relays(lab, ours.domain))
            lab.until_ready()

            passed = asyncio.run(run_trust_checks(lab, ours, peers))
            passed += asyncio.run(run_checks(mode, ours, peers, bool(chosen) or mode == "mixed", pattern))
            if mode == "certs" and re.search(pattern, DRILL):
                drill = functools.partial(spam_drill, lab)
                passed.append(asyncio.run(run_check(DRILL, drill, ours, peers[0], asyncio.Semaphore())))
            if not all(passed):
                print(lab.log_ends())
            results += passed
    print(f"other servers: {results.count(True)} checks held, {results.count(False)} did not")
    return 0 if results and all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
