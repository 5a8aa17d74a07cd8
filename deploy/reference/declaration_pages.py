"""docs/reference/plugin-interface.md and web-library.md, from their TypeScript declarations."""

import re
from collections.abc import Iterator

from blocks import code_list, page
from rust_source import read

PLUGINS = "server/src/cli/plugin"
WEB = "server/web"

# A top-level declaration with its comment. It has one line, or ends with a brace in the first column.
DECLARATION = re.compile(
    r"^(?:/\*\*(?P<comment>(?:[^*]|\*(?!/))*)\*/\n)?"
    r"(?P<export>export )?(?P<code>(?:interface|class|type|function) (?P<name>\w+)(?:.*\{\n(?: .*\n|\n)*\}|.*))",
    re.MULTILINE,
)


def plugin_interface() -> str:
    web_standards = read(f"{PLUGINS}/globals.d.ts").split("declare global {")[1]
    names = dict.fromkeys(re.findall(r"^  (?:var|function|class) (\w+)", web_standards, re.MULTILINE))
    blocks = [
        "These are the types of [plug-ins](../developers/plugins.md) and their tests. `althing reference plugin-types` "
        "prints them for your editor, together with `Api` and `Events`, which follow the [HTTP API](api.md).",
        *_sections(read(f"{PLUGINS}/interface.d.ts")),
        "## Globals",
        f"Plug-ins have these web standards, some of them in part, but not `Intl`: {code_list(names)}.",
    ]
    return page("Plug-in interface", f"`{PLUGINS}/interface.d.ts`", blocks)


def web_library() -> str:
    blocks = [
        "These are the types of the [web library](../developers/web-library.md). `AlthingChat` is the element "
        "`<althing-chat>`, which importing `althing/element` defines.",
        *_sections(read(f"{WEB}/althing.d.ts")),
        *_sections(read(f"{WEB}/element.d.ts")),
    ]
    return page("Web library interface", f"`{WEB}/althing.d.ts` and `element.d.ts`", blocks)


def _sections(declarations: str) -> Iterator[str]:
    """A section for each exported declaration, and one for all others."""
    helpers = []
    for match in DECLARATION.finditer(declarations):
        code = re.sub(r"^( *)/\*\*((?:[^*]|\*(?!/))*)\*/", _line_comments, match["code"], flags=re.MULTILINE)
        if not match["export"]:
            helpers.append(code)
            continue
        yield f"## {match['name']}"
        yield "\n".join(_comment_lines(match["comment"] or ""))
        yield f"```ts\n{code}\n```"

    if helpers:
        yield "## Helper types"
        yield "\n".join(["```ts", *helpers, "```"])


def _comment_lines(comment: str) -> list[str]:
    return re.sub(r"^ *\* ?", "", comment, flags=re.MULTILINE).strip().splitlines()


def _line_comments(match: re.Match[str]) -> str:
    return "\n".join(f"{match[1]}// {line}".rstrip() for line in _comment_lines(match[2]))
