"""The tree of commands, as the binary's `--help` describes it."""

import re
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass


@dataclass(frozen=True)
class Argument:
    """An option such as `-y, --yes` or `--keep <N>`, or a positional argument such as `<JID>`."""

    syntax: str
    description: str

    @property
    def flags(self) -> list[str]:
        return re.findall(r"(?:^| )(--?[\w-]+)", self.syntax)


@dataclass(frozen=True)
class Command:
    """A command. Its `name` is like `user add`, and is empty for the binary itself."""

    name: str
    description: str
    usage: str
    arguments: list[Argument]
    subcommands: dict[str, "Command"]

    @property
    def is_group(self) -> bool:
        """Whether it does nothing without a subcommand."""
        return self.usage.endswith("<COMMAND>")

    @property
    def flags(self) -> set[str]:
        return {flag for argument in self.arguments for flag in argument.flags}

    def walk(self) -> Iterator["Command"]:
        yield self
        for subcommand in self.subcommands.values():
            yield from subcommand.walk()


def load(binary: str, name: str = "") -> Command:
    """Describes a command and all its subcommands."""
    # The help shows the values of environment variables, and the name under which the binary was started.
    words = ["althing", *name.split(), "--help"]
    text = subprocess.run(words, executable=binary, env={}, check=True, capture_output=True, text=True).stdout
    description, rest = text.split("\nUsage: ", 1)

    arguments = []
    subcommands = {}
    for heading, body in re.findall(r"^(\S.*):\n((?: .*\n|\n)+)", rest, re.MULTILINE):
        for syntax, about in _entries(body):
            if heading in ("Arguments", "Options"):
                arguments.append(Argument(syntax, about))
            elif syntax != "help":
                subcommands[syntax] = load(binary, f"{name} {syntax}".strip())

    return Command(name, _sentences(description), rest.split("\n", 1)[0], arguments, subcommands)


def _entries(section: str) -> Iterator[tuple[str, str]]:
    """Each name with its description, which follows on the same line or on more deeply indented ones."""
    for entry in re.split(r"^ {2,6}(?=\S)", section, flags=re.MULTILINE)[1:]:
        syntax, *about = re.split(r" {2,}|\n", entry, maxsplit=1)
        yield syntax, _sentences("".join(about))


def _sentences(text: str) -> str:
    """Joins the paragraphs of a help text into one. The notes in brackets and the lists of values become sentences."""
    text = re.sub(r"^ +- ([\w-]+): +", r"\n`\1`: ", text, flags=re.MULTILINE).replace("Possible values:\n", "")
    text = re.sub(r"\[env: (\w+)=\]", r"\n\nEnvironment: `\1`\n\n", text)
    text = re.sub(r"\[default: ([^\] ]+)\]", r"\n\nDefault: `\1`\n\n", text)
    text = re.sub(r"\[default: ([^\]]+)\]", r"\n\nDefault: \1\n\n", text)
    text = re.sub(r"\[possible values: ([^\]]+)\]", r"\n\nValues: \1\n\n", text)
    paragraphs = (" ".join(paragraph.split()) for paragraph in re.split(r"\n\s*\n", text))
    return " ".join(paragraph.removesuffix(".") + "." for paragraph in paragraphs if paragraph)
