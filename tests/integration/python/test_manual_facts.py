"""The manual is true: what it names exists, its examples are valid, and its generated pages are current."""

import json
import os
import re
import subprocess
from typing import NamedTuple

import pytest

import command_line
import reference_pages
from harness import manual
from harness.compat import tomllib
from harness.endpoint import Account
from harness.manual import Page
from harness.node import ROOT, binary
from harness.slix import SlixClient


def read(path):
    return (ROOT / path).read_text()


def sample(text):
    """A page with mistakes, which shows that a check finds them."""
    return Page("sample.md", text, is_generated=False)


def check_all_pages(find, *arguments):
    manual.assert_none(f"{page.name}: {found}" for page in manual.written_pages() for found in find(page, *arguments))


# Commands and flags

# What can precede the name of a program in a shell's command line.
COMMAND_START = re.compile(r"(?:^|[|;&(]| -- |sudo(?: -u \S+)?) *(?:\$ )?(?:\w+=\S* +)*(?:\S*/)?$")
# Options of Docker, Helm and go-sendxmpp, and CSS properties, which pages name without a command.
FOREIGN_FLAGS = re.compile(r"--(build-arg|set-file|no-hooks|fast-\w+|althing-[\w-]*)")


@pytest.fixture(scope="module")
def commands():
    return command_line.load(binary())


def test_the_generated_pages_are_current(commands):
    stale = [path for path, text in reference_pages.pages(commands).items() if read(path) != text]
    assert stale == [], "run `make references`"


def is_valid_call(words, command):
    """Whether the subcommands and flags among `words` exist. Other arguments may be missing."""
    words = [word for word in words if word != "help"]
    while words and words[0] in command.subcommands:
        command = command.subcommands[words.pop(0)]

    takes_value = any(not argument.flags for argument in command.arguments)
    if words and re.fullmatch(r"[a-z][a-z-]*", words[0]) and not takes_value:
        return False
    flags = {word.split("=")[0] for word in words if re.match(r"--?[a-z]", word)}
    # An option can also precede a subcommand.
    return flags <= {flag for subcommand in command.walk() for flag in subcommand.flags}


def wrong_commands(page, root):
    for line in page.code:
        for match in re.finditer(r"(?<![\w.@:=-])althing +(?=(.*))", line):
            unquoted = re.sub(r"\"[^\"]*\"|'[^']*'|\$\([^)]*\)", "VALUE", match[1])
            words = re.split(r"[|;&#)\"'`]| [<>] ", unquoted)[0].replace("[", "").replace("]", "").split()
            # Elsewhere, the word may be the name of a user, a service or a Helm release.
            is_program = COMMAND_START.search(line[: match.start()]) or (words and words[0] in root.subcommands)
            if is_program and not is_valid_call(words, root):
                yield line.strip()

    # Prose also names commands and flags without the program.
    own_flags = {flag for command in root.walk() for flag in command.flags}
    foreign = " ".join(line for line in page.code if not line.startswith("-"))
    for span in page.spans:
        first, *rest = span.split() or [""]
        flag = re.match(r"--[\w-]+", first)
        if flag and flag[0] not in own_flags and flag[0] not in foreign and not FOREIGN_FLAGS.fullmatch(flag[0]):
            yield span
        if rest and first in root.subcommands and not is_valid_call([first, *rest], root):
            yield span


def test_commands_and_flags_exist(commands):
    right = "`althing user add bob --json`, `room purge`, `--dry-run`, `systemctl restart althing now`"
    wrong = ["althing usr add", "sudo althing user ad", "althing backup --kep 3", "room purg", "--dry-walk"]
    assert list(wrong_commands(sample(f"{right} `{'` `'.join(wrong)}`"), commands)) == wrong
    check_all_pages(wrong_commands, commands)


# Configuration keys and their defaults

# The factors of the units in prose and at the end of keys, to bytes or milliseconds.
UNITS = {"byte": 1, "kib": 1 << 10, "mib": 1 << 20, "gib": 1 << 30, "kb": 10**3, "mb": 10**6, "gb": 10**9}
UNITS |= {"ms": 1, "s": 1_000, "second": 1_000, "minute": 60_000, "hour": 3_600_000, "day": 86_400_000}
FILE_OR_HOST = re.compile(r"\.(md|toml|rs|py|js|json|ya?ml|env|key|pem|sock|wire|example\.\w+|localhost)$")
VALUE = r"(`[^`]+`|\d[\d,_]*\d(?: \w+)?|\d(?: \w+)?|true|false|on|off)"
QUOTED_DEFAULTS = [
    rf"(?:,| \(|, which is| is) ?{VALUE} by default",
    rf"(?: \(|, )(?:by )?default:? {VALUE}",
    rf"(?:, which)? defaults to {VALUE}",
]


class Key(NamedTuple):
    # In TOML, or "not set".
    default: str
    # The keys of its tables, if it is a list of tables.
    fields: list[str]


@pytest.fixture(scope="module")
def keys():
    found = {}
    for section, rows in re.findall(r"^## `\[(\w+)\]`\n((?:(?!## ).*\n)*)", read("docs/reference/config.md"), re.M):
        for name, allowed, default in re.findall(r"^\| `(\w+)`[ *]* \| (.*?) \| (.*?) \|", rows, re.MULTILINE):
            found[f"{section}.{name}"] = Key(default.strip("`"), re.findall(r"`(\w+)`", allowed))
    return found


def chart_values():
    """The paths of the Helm chart's values, some of which look like keys."""
    path = {}
    for indent, name in re.findall(r"^( *)(\w+):", read("k8s/chart/values.yaml"), re.MULTILINE):
        path = {depth: parent for depth, parent in path.items() if depth < len(indent)} | {len(indent): name}
        yield ".".join(path.values())


def wrong_keys(page, keys):
    sections = {name.split(".")[0] for name in keys}
    known = {*keys, *chart_values(), *(f"{name}.{field}" for name, key in keys.items() for field in key.fields)}
    known |= set(re.findall(r'"(\w+\.[\w.]+)"', read("docs/reference/openapi.json")))  # event types
    known |= {f"console.{level}" for level in ("debug", "log", "info", "warn", "error")}

    for span in page.spans:
        key = re.fullmatch(r"\[*(([a-z]\w*)\.[a-z][a-z\d_.]*)\]*(?: ?=.*)?", span)
        if key and key[2] in sections and key[1] not in known and not FILE_OR_HOST.search(span):
            yield span
    for section, name in re.findall(r"\bALTHING__([A-Z\d]+)__([A-Z\d_]+)", page.text):
        if section != "SECTION" and f"{section}.{name}".lower() not in keys:
            yield f"ALTHING__{section}__{name}"


def test_keys_exist(keys):
    right = "`node.name`, `[[xmpp.hosts]]`, `upload.example.org`, `ALTHING__NODE__DATA_DIR`"
    wrong = ["node.nme", "rooms.servce = true", "ALTHING__NODE__DIR"]
    assert list(wrong_keys(sample(f"{right} `{'` `'.join(wrong)}`"), keys)) == wrong
    check_all_pages(wrong_keys, keys)


def is_default(quoted, name, default):
    quoted = {"on": "true", "off": "false"}.get(quoted, quoted).strip("`")
    number = re.fullmatch(r"([\d,_]+)(?: (\w+))?", quoted)
    if not number or not default.replace("_", "").isdigit():
        return quoted.strip('"') == default.strip('"')

    def factor(word):
        return UNITS.get(word) or UNITS.get(word.removesuffix("s"))

    own_factor = next(filter(None, map(factor, reversed(re.split(r"[._]", name.split("_per_")[0])))), 1)
    quoted_factor = factor((number[2] or "").lower()) or own_factor
    return int(number[1].replace(",", "")) * quoted_factor == int(default) * own_factor


def wrong_defaults(page, keys):
    # A key can be the text of a link.
    prose = " ".join(re.sub(r"\]\([^)]*\)", "", page.prose).split())
    for phrase in QUOTED_DEFAULTS:
        for name, quoted in re.findall(rf"`(\w+\.\w+)`{phrase}", prose):
            if name in keys and keys[name].default != "not set" and not is_default(quoted, name, keys[name].default):
                yield f"{name} is {keys[name].default}, not {quoted}"


def test_quoted_defaults_are_those_of_the_reference(keys):
    example = {"a.wait_s": Key("600", []), "a.enabled": Key("true", [])}
    right = "`a.wait_s` (default 600), `a.wait_s` (10 minutes by default), and `a.enabled` is on by default."
    wrong = "`a.wait_s` (default 10), `a.wait_s` defaults to 600 ms, and `a.enabled` (default `false`)."
    assert list(wrong_defaults(sample(right), example)) == []
    assert len(list(wrong_defaults(sample(wrong), example))) == 3
    check_all_pages(wrong_defaults, keys)


# Examples of configuration files

# Stands in for the abbreviated keys in examples.
AGE_RECIPIENT = "age1t7rxyev2z3rw82stdlrrepyc39nvn86l5078zqkf5uasdy86jp6svpy7pa"
# The tables of Cargo's and Traefik's files.
FOREIGN_TOML = re.compile(r"^\[(package|dependencies|http\.routers|entryPoints)\b", re.MULTILINE)


def toml(value):
    if isinstance(value, dict):
        return "{" + ", ".join(f"{json.dumps(key)} = {toml(item)}" for key, item in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(toml, value)) + "]"
    return json.dumps(value, ensure_ascii=False)


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    """A folder with a stand-in for each type of file that an example can name."""
    folder = tmp_path_factory.mktemp("files")
    for arguments in (["dev", "--dir", folder], ["cluster", "--dir", folder / "cluster", "--name", "node-0"]):
        subprocess.run([binary(), "cert", *arguments], check=True, capture_output=True)
    (folder / "secret").write_text("whsec_" + "0123456789abcdef" * 2)
    (folder / "credentials").write_text("AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=secret\n")
    (folder / "keys").write_text(json.dumps({"keys": [{"kty": "oct", "alg": "HS256", "k": "A" * 43}]}))
    (folder / "url").write_text("postgresql://althing@localhost/althing")
    (folder / "site").mkdir()
    return folder


def with_stand_ins(section, key, value, files):
    """A value of an example, in which the paths of files are replaced by those of existing ones."""
    if isinstance(value, dict):
        return {name: with_stand_ins(section, name, item, files) for name, item in value.items()}
    if isinstance(value, list):
        return [with_stand_ins(section, key, item, files) for item in value]

    if key == "recipients":
        return AGE_RECIPIENT

    names = {"certificate": "server.pem", "key": "server.key", "ca": "ca.pem", "webhook_ca": "ca.pem"}
    if section == "cluster":
        names = {"certificate": "node-0.pem", "key": "node-0.key", "ca": "ca.pem", "ca_key": "ca.key"}
        names = {key: f"cluster/{name}" for key, name in names.items()}
    if section == "web":
        names["directory"] = "site"
    names |= {"credentials_file": "credentials", "keys_file": "keys", "url_file": "url"}
    name = names.get(key, "secret" if key.endswith("_file") else None)
    return str(files / name) if name and isinstance(value, str) else value


def completed(example, files):
    """An example with the settings that its page takes for granted: the domains, federation and a certificate."""
    config = {name: with_stand_ins(name, name, section, files) for name, section in example.items()}
    tables = [*config.get("xmpp", {}).get("hosts", [])]
    tables += [table for value in config.get("sources", {}).values() if isinstance(value, list) for table in value]
    domains = {"example.org", *(table["domain"] for table in tables if isinstance(table, dict))}

    config.setdefault("xmpp", {}).setdefault("domains", sorted(domains))
    config.setdefault("federation", {}).setdefault("enabled", True)
    config.setdefault("node", {}).update(name="node-0", data_dir=str(files / "data"))
    if not config.get("acme", {}).get("enabled"):
        config.setdefault("tls", {}).setdefault("certificate", str(files / "server.pem"))
        config["tls"].setdefault("key", str(files / "server.key"))
    return config


def toml_examples(page, keys):
    sections = "|".join({name.split(".")[0] for name in keys})
    start = re.compile(rf"(?:#.*\n)*(?:\[\[?(?:{sections})[.\]]|(?:{sections})\.\w+ = )")
    for block in page.blocks:
        is_toml = block.language == "toml" or (not block.language and start.match(block.text))
        if is_toml and not FOREIGN_TOML.search(block.text):
            yield block.text


def merged(earlier, later):
    """The result of adding an example to a file that already has an earlier one."""
    if isinstance(earlier, list) and isinstance(later, dict):
        return [*earlier[:-1], merged(earlier[-1], later)]
    if isinstance(earlier, dict) and isinstance(later, dict):
        return earlier | {key: merged(earlier.get(key), value) for key, value in later.items()}
    return later


def problems(example, files):
    file = files / "althing.toml"
    file.write_text("".join(f"{name} = {toml(section)}\n" for name, section in completed(example, files).items()))
    checked = subprocess.run([binary(), "check-config", "--config", file, "--json"], capture_output=True, env={})
    return [f"{problem['key']} {problem['what']}" for problem in json.loads(checked.stdout)["problems"]]


def wrong_examples(page, keys, files):
    """An example must be valid by itself, or as an addition to an earlier one on its page."""
    valid = []
    for text in toml_examples(page, keys):
        try:
            example = tomllib.loads(text)
        except tomllib.TOMLDecodeError as error:
            yield f"{text.splitlines()[0]}: {error}"
            continue

        variants = [example, *(merged(earlier, example) for earlier in valid)]
        accepted = next((variant for variant in variants if not problems(variant, files)), None)
        if accepted is None:
            yield f"{text.splitlines()[0]}: {problems(example, files)}"
        else:
            valid.append(accepted)


def test_examples_of_configuration_pass_check_config(keys, files):
    page = sample("```toml\n[rooms]\nservice = 3\n```\n\nOr:\n\n    [log]\n    colour = true\n")
    assert len(list(wrong_examples(page, keys, files))) == 2
    check_all_pages(wrong_examples, keys, files)


# Metrics and routes

# Names that examples give to Docker's volumes, a generated client, a database and its partitions.
NOT_METRICS = re.compile(r"althing_(config|data|backups|client|old|cold_\w+)")


def wrong_metrics(page):
    metrics = re.findall(r"^\| `(\w+)` \| (\w+)", read("docs/reference/metrics.md"), re.MULTILINE)
    known = {name for name, _ in metrics}
    known |= {f"{name}_{part}" for name, kind in metrics if kind == "histogram" for part in ("bucket", "count", "sum")}
    known |= set(re.findall(r"record: (\S+)", read("deploy/alerts/althing.rules.yml")))
    # The crates, and the tables in PostgreSQL, have the same prefix.
    known |= {name.replace("-", "_") for name in re.findall(r'name = "(althing-[\w-]+)"', read("Cargo.lock"))}
    for source in (ROOT / "server/storage/src/postgres").rglob("*.*"):
        known |= set(re.findall(r"\balthing_\w+", source.read_text()))

    for name in re.findall(r"(?<![\w/.-])(?:\w+:)?althing_\w+(?::\w+)?", "\n".join(page.code)):
        is_prefix = name.endswith("_") and any(other.startswith(name) for other in known)
        if name not in known and not is_prefix and not NOT_METRICS.fullmatch(name):
            yield name


def test_metrics_exist():
    page = sample("`althing_chat_seconds_bucket`, `althing_chat_*`, `rate(althing_chats_lost_total[5m])`")
    assert list(wrong_metrics(page)) == ["althing_chats_lost_total"]
    check_all_pages(wrong_metrics)


def wrong_routes(page):
    paths = json.loads(read("docs/reference/openapi.json"))["paths"] | {"/v1/openapi.json": ["get"]}
    methods = "GET|POST|PUT|PATCH|DELETE"
    for line in page.code:
        # Another service's URL has a host name without a port.
        for start, path in re.findall(r"(^|[ \"'`}]|\$\w+|:\d+)(/v1/[^\s?\"'`#)]+)", line):
            method = re.search(rf"\b({methods})\b(?:(?!/v1/).)*{re.escape(start + path)}", line)
            found = [paths[route] for route in paths if re.fullmatch(re.sub(r"{\w+}", "[^/]+", route), path)]
            if not any(not method or method[1].lower() in operations for operations in found):
                yield line.strip()


def test_routes_exist():
    right = "`GET /v1/users/{user}`, `curl -X PUT $API/v1/users/ann@example.org`, `/v1/users?limit=3`"
    wrong = ["PATCH /v1/health", "curl http://localhost:5281/v1/user"]
    assert list(wrong_routes(sample(f"{right} `{'` `'.join(wrong)}`"))) == wrong
    check_all_pages(wrong_routes)


# The reference's own examples


def test_the_example_of_a_log_filter_selects_lines(own_node, run_async):
    row = re.search(r"^\| `filter` \|.*", (ROOT / "docs/reference/config.md").read_text(), re.MULTILINE)[0]
    example = re.search(r"`(info,[\w:]+=debug)`", row)[1]
    environment = {**os.environ, "ALTHING_CONFIG": str(own_node.config_file)}
    subprocess.run([binary(), "log-level", example], check=True, capture_output=True, env=environment)

    async def conversation():
        alice = await SlixClient(own_node, Account.unique("alice"), register=True).log_in()
        alice.send_message(mto=alice.boundjid.full, mbody="a note", mtype="chat")
        await alice.message()
        await alice.log_out()

    run_async(conversation())
    own_node.until_logged(" DEBUG ")
