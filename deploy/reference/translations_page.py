"""docs/reference/translations.md"""

import re
from collections.abc import Iterator

from blocks import bullets, code_list, page, table
from rust_source import constant, definition, strings

EJABBERD = "server/moving/src/configuration/ejabberd.rs"
PROSODY = "server/moving/src/configuration/prosody.rs"
ROOM_OPTIONS = "proto/src/room_options.rs"

# The variants of `Meaning` that do not name a field.
MEANINGS = {
    "Permission": "Kept under the same name",
    "Combined": "Combined into `whois`, `moderatedroom`, `passwordprotectedroom` and `allowpm`",
    "Restriction": "Restrictions that Althing cannot apply, unless they have ejabberd's default",
    "Feature": "Features that Althing lacks",
    "NoEffect": "Accepted without effect",
}


def render() -> str:
    listeners = constant(EJABBERD, "LISTENERS")
    rows = ([f"`{name}`" for name in listeners[start : start + 3]] for start in range(0, len(listeners), 3))
    blocks = [
        "[`althing init --from`](../operators/moving.md) translates the configuration of ejabberd or Prosody. It also "
        "translates domains, access rules, retention and quotas, and prints advice for each option that it leaves out.",
        "## Listeners",
        table(["ejabberd's module", "key", "key with `tls: true`"], rows),
        "## Built-in modules",
        "These modules of ejabberd are always present in Althing:",
        code_list(constant(EJABBERD, "BUILT_IN")[0].split()) + ".",
        "These modules of Prosody are always present, or follow from the translated options:",
        code_list(constant(PROSODY, "KNOWN")[0].split()) + ".",
        "## Room options",
        *_room_options(),
    ]
    return page("Settings of ejabberd and Prosody", "the tables that the migration uses", blocks)


def _table(name: str) -> str:
    """A table of room options, with the constants that stand for field names replaced by their values."""
    code = definition(ROOM_OPTIONS, f"const {name}:")
    return re.sub(r"\b(MODERATED|PASSWORD|ADDRESSES)\b", lambda name: f'"{constant(ROOM_OPTIONS, name[0])[0]}"', code)


def _room_options() -> Iterator[str]:
    renamed = []
    others: dict[str, list[str]] = {meaning: [] for meaning in MEANINGS}
    for option, meaning, rest in re.findall(r'^ *\("(\w+)", "[^"]*", (\w+)(.*)', _table("EJABBERD"), re.MULTILINE):
        if meaning in ("Text", "Flag"):
            renamed.append([f"`{option}`", code_list(strings(rest))])
        else:
            others[meaning].append(option)

    yield "`althing import` and the ejabberd API map ejabberd's options to [Althing's](commands.md#room-options):"
    yield table(["ejabberd", "Althing"], renamed)
    yield bullets(f"{MEANINGS[meaning]}: {code_list(options)}." for meaning, options in others.items())

    defaults = []
    for entry in _table("SITE_DEFAULTS").split("SiteDefault {")[1:]:
        key, field, *prosody = strings(entry)
        defaults.append([f"`{key}`", f"`{field}`", code_list(f"muc_room_default_{name}" for name in prosody)])
    yield "ejabberd's `default_room_options` and Prosody's room defaults become these keys:"
    yield table(["key", "room option", "Prosody"], defaults)
