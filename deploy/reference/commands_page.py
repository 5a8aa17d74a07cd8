"""docs/reference/commands.md"""

import re
from collections import Counter
from collections.abc import Iterator

import json_fields
from blocks import bullets, code_list, page, table
from command_line import Argument, Command
from rust_source import constant, definition, strings

ROOM_OPTIONS = "server/modules/src/rooms/options.rs"

# Options that many commands have, and that the page describes only once.
CONNECTION_FLAGS = ["--config", "--socket", "--server"]
SAFEGUARD_FLAGS = ["--dry-run", "--yes"]
SHARED_FLAGS = [*CONNECTION_FLAGS, *SAFEGUARD_FLAGS, "--json"]

CONNECTING = """\
Run commands on the server's machine, as root or as the service user. Most of them connect to the running node through
`admin.sock` in `node.data_dir`. `init`, `import`, `export`, a full `restore` and most `user` commands also work while a
single server is stopped."""

REMOTE = """\
With `--server`, file paths are local to the command. `drain`, `reload`, `log-level`, `cluster init` and
`cluster recover` act on one specific node, so do not send them through a load balancer."""

EXIT_CODES = """\
0 means success, 1 failure (with the reason on standard error), and 2 invalid arguments. `import` also uses 3 and 4.
`cluster status` exits with 1 unless the node is serving and knows the leaders, and during a restore. `cert status` and
`cert renew` do so if a name has no valid certificate or an order fails.

If you set `ALTHING_PERMANENT_EXIT_CODE` to a number from 1 to 255, `backup LOCATION`, `restore` and `run` use that code
for failures that a retry cannot fix, such as a wrong key or a damaged backup."""

JSON = """\
With `--json`, a command prints one object on a single line, and a list has one line per entry. Progress goes to
standard error. Times are in UTC, and unknown values are `null` or omitted. Future releases may add fields, but existing
ones keep their names and meanings.

Nested fields are in parentheses below. Other commands print the response of the matching [API operation](api.md), or
the changed object and a `result`."""


def render(root: Command) -> str:
    commands = [command for command in root.walk() if not command.is_group]
    shared = {flag: _most_common(commands, flag) for flag in SHARED_FLAGS}
    destructive = [command.name for command in commands if shared["--yes"] in command.arguments]
    standalone = [command.name for command in commands if not command.flags & {"--socket", "--server"}]
    without_json = [command.name for command in commands if "--json" not in command.flags]

    blocks = [
        "`althing help COMMAND` shows the same descriptions. Common synonyms work too, such as `user create`.",
        "## Connecting to a node",
        CONNECTING,
        bullets(_describe(shared[flag]) for flag in CONNECTION_FLAGS),
        REMOTE,
        f"These commands have neither `--socket` nor `--server`: {code_list(standalone)}.",
        "## Commands that destroy data",
        f"These commands list what they remove on standard error: {code_list(destructive)}.",
        bullets(_describe(shared[flag]) for flag in SAFEGUARD_FLAGS),
        "## Exit codes",
        EXIT_CODES,
    ]
    for command in root.subcommands.values():
        blocks += _section(command, set(shared.values()))
    blocks += [
        "## Room options",
        "`room create` and `room set` take these as `OPTION=VALUE`. To set a password, use `--password-stdin`.",
        table(["option", "values", "meaning"], _room_options()),
        "## JSON fields",
        JSON,
        f"These commands lack `--json`: {code_list(without_json)}.",
        bullets(json_fields.descriptions()),
    ]
    return page("Commands", "the definitions of the command line", blocks)


def _most_common(commands: list[Command], flag: str) -> Argument:
    """The usual meaning of a flag. A command that gives it another one has its own description."""
    found = Counter(argument for command in commands for argument in command.arguments if flag in argument.flags)
    return found.most_common(1)[0][0]


def _escape(text: str) -> str:
    """Help texts are plain text, except for their backticks."""
    return re.sub(r"(`[^`]*`)|([<*]|__)", lambda match: match[1] or "".join(f"\\{c}" for c in match[2]), text)


def _describe(argument: Argument) -> str:
    if "--scope" in argument.flags:
        introduction, _, _ = argument.description.partition(" `all`: ")
        return f"`{argument.syntax}`: {_escape(introduction)} The API's reference lists the [scopes](api.md#scopes)."
    return f"`{argument.syntax}`" + (f": {_escape(argument.description)}" if argument.description else "")


def _section(top: Command, shared: set[Argument]) -> Iterator[str]:
    """A command with its subcommands. An argument that several of them have is described at the first."""
    yield f"## {top.name}"
    described: set[Argument] = set()
    for command in top.walk():
        if command.is_group:
            continue

        own = [argument for argument in command.arguments if argument not in shared]
        own = [argument for argument in own if not {"--help", "--version"} & set(argument.flags)]
        usage = command.usage.replace(" [OPTIONS]", "")
        for argument in own:
            if argument in described and argument.syntax not in usage:
                usage += f" [{argument.syntax}]"

        yield f"**`{usage}`**: {_escape(command.description)}"
        yield bullets(_describe(argument) for argument in own if argument not in described)
        described.update(own)


def _room_options() -> Iterator[list[str]]:
    """The fields of the room configuration form."""
    form = definition(ROOM_OPTIONS, "pub fn form(&self) -> Form {")
    form = form.replace("SUBSCRIPTIONS_OPTION", f'"{constant(ROOM_OPTIONS, "SUBSCRIPTIONS_OPTION")[0]}"')
    roles = re.findall(r"Role::(\w+)", definition(ROOM_OPTIONS, "const ROLES:"))

    for field in form.split(".with(")[1:]:
        kind = field.split("(")[0].strip()
        if "TextPrivate" in field:
            continue
        if kind == "self.max_occupants_field":
            label = strings(definition(ROOM_OPTIONS, "fn max_occupants_field(&self) -> Field {"))[1]
            yield [code_list(constant(ROOM_OPTIONS, "MAX_OCCUPANTS_OPTION")), "number or empty", label]
            continue

        named = re.match(r"\s*flag\(([A-Z_]+),", field)
        name, label, *choices = [*(constant(ROOM_OPTIONS, named[1]) if named else []), *strings(field)]
        if kind == "flag":
            values = "`true`, `false`"
        elif kind == "text":
            values = "number or empty" if "&number(" in field else "text"
        elif "&senders" in field:
            values = code_list(constant(ROOM_OPTIONS, "PRIVATE_MESSAGES"))
        elif "&ROLES" in field:
            values = f"any of `{','.join(roles).lower()}`"
        elif choices:
            values = code_list(dict.fromkeys(choices))
        else:
            raise LookupError(f"the values of the room option {name} are unknown")
        yield [f"`{name}`", values, label]
