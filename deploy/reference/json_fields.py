"""The fields that commands print with `--json`, from the structs that they serialize or from their `json!` literals."""

import functools
import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from rust_source import ROOT, read

CLI = "server/src/cli"


class Output(NamedTuple):
    """`source` is the name of a struct that `file` defines or imports, or the text in `file` that ends in `json!(`."""

    command: str
    file: str
    source: str


OUTPUTS = [
    Output("Commands that destroy data, in addition", "destruction.rs", "let mut shown =\n        json!("),
    Output("Each item of `removed`", "destruction.rs", "Loss"),
    Output("`announce`", "announce.rs", "Announced"),
    Output("`backup`", "backup/mod.rs", "let fields = json!("),
    Output("`backup list`", "backup/list.rs", "ListedBackup"),
    Output("`backup list LOCATION`", "backup/list.rs", "BackupPeriod"),
    Output("`calls setup`", "calls/mod.rs", "-> Value {\n        json!("),
    Output("`cert cluster`", "cert/cluster.rs", "Shown"),
    Output("`cert status`, `cert renew`", "cert/status.rs", "CertificatesReport"),
    Output("`check`, for each domain", "check/checklist.rs", "Report"),
    Output("`check domain`", "check/domain.rs", "Report"),
    Output("`check-config`", "check_config.rs", "Report"),
    Output("`cluster status`", "cluster/status.rs", "Shown"),
    Output("`filter test`", "filter.rs", "Trial"),
    Output("`group list`", "group.rs", "GroupSummary"),
    Output("`group show`", "group.rs", "ShownGroup"),
    Output("`import`", "../../transfer/src/report.rs", "Report"),
    Output("`init`", "init/mod.rs", "format));\n    let result = json!("),
    Output("Each item of `dns_records`", "init/next_steps.rs", "unwrap_or_default();\n        json!("),
    Output("Each item of `untranslated` and `obstacles`", "init/previous.rs", "|note| json!("),
    Output("`log-level`", "log_level.rs", "Shown"),
    Output("`mode`", "mode.rs", "let fields = json!("),
    Output("`reload`", "reload.rs", "ReloadReport"),
    Output("`restore`", "restore.rs", "Checked"),
    Output("`room list`", "room.rs", "RoomSummary"),
    Output("`room show`", "room.rs", "RoomDetails"),
    Output("`route`", "route.rs", "RouteReport"),
    Output("`session kick`", "session.rs", "Kicked"),
    Output("`session list`", "session.rs", "ListedSession"),
    Output("`stats --top`", "top.rs", "Output"),
    Output("`user delete`", "delete_user.rs", "Deletion"),
    Output("`user devices`", "devices.rs", "ShownDevice"),
    Output("`user list`", "user.rs", "Account"),
    Output("`user list --long`", "user.rs", "ListedAccount"),
    Output("`user revoke`", "devices.rs", "RevokedOf"),
    Output("`user show`", "user.rs", "AccountUsage"),
]

# An untagged enum is described by its variant with the most fields.
UNTAGGED = {"ShownAccount": "UserDetails"}

STRUCT = re.compile(
    r"^#\[derive\([^)]*\bSerialize\b[^)]*\)\]\n(?P<attributes>(?:#.*\n)*)"
    r"(?:pub\S* )?struct (?P<name>\w+).* \{\n(?P<body>(?: .*\n|\n)*)\}",
    re.MULTILINE,
)
FIELD = re.compile(r"((?:^    #.*\n)*)^    (?:pub\S* )?(?:r#)?(\w+): (.*),$", re.MULTILINE)


class Struct(NamedTuple):
    file: str
    # Its name among the objects of the HTTP API, if it is one.
    api_name: str | None
    body: str


def descriptions() -> Iterator[str]:
    for command, name, source in OUTPUTS:
        file = str((ROOT / CLI / name).resolve().relative_to(ROOT))
        if source.endswith("json!("):
            fields = _literal_fields(file, source)
        elif struct := _find(source, file):
            fields = _fields(struct)
        else:
            raise LookupError(f"{file} does not identify the struct {source}")
        yield f"{command}: {fields}"


def _literal_fields(file: str, start: str) -> str:
    """The keys of a `json!` object, without those of nested objects."""
    _, found, rest = read(file).partition(start)
    if not found:
        raise LookupError(f"{file} lacks `{start}`")

    keys = []
    depth = 0
    for token in re.finditer(r'[{}]|"(\w+)":', rest):
        depth += {"{": 1, "}": -1}.get(token[0], 0)
        if depth == 0:
            break
        if depth == 1 and token[1]:
            keys.append(f"`{token[1]}`")
    return ", ".join(keys)


@functools.cache
def _structs() -> dict[str, list[Struct]]:
    """All serializable structs of the server, by name."""
    objects = json.loads(read("docs/reference/openapi.json"))["components"]["schemas"]
    structs: dict[str, list[Struct]] = {}
    for path in sorted(ROOT.glob("server/**/*.rs")):
        for match in STRUCT.finditer(path.read_text()):
            renamed = re.search(r'schemars\(rename = "(\w+)"', match["attributes"])
            name = renamed[1] if renamed else match["name"]
            is_in_api = "JsonSchema" in match[0].split("struct ")[0] and name in objects
            struct = Struct(str(path.relative_to(ROOT)), name if is_in_api else None, match["body"])
            structs.setdefault(match["name"], []).append(struct)
    return structs


def _find(name: str, file: str) -> Struct | None:
    """The struct that `name` means in `file`: its own, or the only one in the module or crate that it comes from."""
    name = UNTAGGED.get(name, name)
    candidates = _structs().get(name, [])
    imports = [line for line in re.findall(r"^use [^;]*;", read(file), re.MULTILINE) if re.search(rf"\b{name}\b", line)]
    modules = re.findall(r"\w+", " ".join(imports))
    crates = [f"server/{word.removeprefix('althing_')}/" for word in modules if word.startswith("althing_")]
    crate = crates[0] if crates else file.split("src/")[0] + "src/"

    for matching in (
        [struct for struct in candidates if struct.file == file],
        [struct for struct in candidates if Path(struct.file).stem in modules],
        [struct for struct in candidates if struct.file.startswith(crate)],
    ):
        if len(matching) == 1:
            return matching[0]
    return None


def _fields(struct: Struct) -> str:
    if struct.api_name:
        return f"[{struct.api_name}](api.md#{struct.api_name.lower()})"

    fields = []
    for attributes, name, type_name in FIELD.findall(struct.body):
        if re.search(r"\bskip(_serializing)?\b", attributes):
            continue
        renamed = re.search(r'rename = "(\w+)"', attributes)
        field = f"`{renamed[1] if renamed else name}`"
        innermost = re.findall(r"\b[A-Z]\w+", type_name)[-1:]
        nested = _find(innermost[0], struct.file) if innermost else None

        if "flatten" in attributes:
            if not nested:
                raise LookupError(f"{struct.file} does not identify the struct in {type_name}")
            fields.append(_fields(nested))
        elif nested:
            fields.append(f"{field} ({'by name: ' if 'Map<' in type_name else ''}{_fields(nested)})")
        else:
            fields.append(field)
    return ", ".join(fields)
