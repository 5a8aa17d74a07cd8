"""Writes the reference pages that `althing reference` does not print. Usage: reference_pages.py BINARY PAGE..."""

import sys

import command_line
import commands_page
import declaration_pages
import health_page
import translations_page
from rust_source import ROOT


def pages(commands: command_line.Command) -> dict[str, str]:
    """The text of each page, by its path."""
    return {
        "docs/reference/commands.md": commands_page.render(commands),
        "docs/reference/health.md": health_page.render(),
        "docs/reference/translations.md": translations_page.render(),
        "docs/reference/plugin-interface.md": declaration_pages.plugin_interface(),
        "docs/reference/web-library.md": declaration_pages.web_library(),
    }


if __name__ == "__main__":
    texts = pages(command_line.load(sys.argv[1]))
    for path in sys.argv[2:]:
        (ROOT / path).write_text(texts[path])
