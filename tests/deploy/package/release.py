"""Makes a release with a throw-away key, and installs it with apt in an empty Debian root. Needs root.

The root is an overlay without a network, so nothing is installed on this machine.
The commands are read from CONTRIBUTING.md.
"""

import os
import pathlib
import re
import subprocess
import sys
import tempfile

from harness.node import ROOT, binary
from machine import DEBIAN, prepare, run

PROGRAMS = {"debootstrap": "debootstrap", "apt-ftparchive": "apt-utils", "gpg": "gnupg"}
# Arguments: the Debian root, an empty folder, the repository, and the commands.
ENTER = """
mount -t tmpfs none "$2" && cd "$2" && mkdir upper work root
mount -t overlay none -o "lowerdir=$1,upperdir=upper,workdir=work" root
mount -t proc none root/proc
mkdir root/srv/apt && cp -r "$3/." root/srv/apt
exec env -i PATH=/usr/sbin:/usr/bin DEBIAN_FRONTEND=noninteractive chroot root sh -ec "$4"
"""


def attempt(*words: object) -> tuple[int, str]:
    done = subprocess.run(
        list(map(str, words)), stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    )
    return done.returncode, done.stdout


def new_key(name: str) -> str:
    run(
        "gpg", "--batch", "--passphrase=", "--quick-generate-key", f"{name} <{name}@example.invalid>", "ed25519", "sign"
    )
    return re.findall(r"^fpr:+(\w+)", run("gpg", "--with-colons", "--list-keys", f"{name}@"), re.MULTILINE)[0]


def install(repository: pathlib.Path, before: str = "") -> tuple[int, str]:
    """Types the commands of the manual in a new root, with the folder in place of the web server."""
    text = (ROOT / "CONTRIBUTING.md").read_text().split("Users install from the repository")[1].split("\n\n")[1]
    text = re.sub(r"curl -fsSLo (\S+) https://example.org(\S+)", r"cp /srv\2 \1", text)
    text = text.replace("https://example.org", "file:/srv").replace("apt install", "apt install -y")
    # Debian's mirror cannot be reached, and its lists must stay.
    only_ours = "-o Dir::Etc::SourceList=/dev/null -o APT::Get::List-Cleanup=0"
    commands = f"{before}\n{text.replace('apt update', f'apt update {only_ours}')}\nalthing --version\nid althing"
    with tempfile.TemporaryDirectory() as empty:
        unshare = ["unshare", "--mount", "--net", "--pid", "--kill-child"]
        return attempt(*unshare, "sh", "-ec", ENTER, "enter", DEBIAN, empty, repository, commands)


def foreign_package(folder: pathlib.Path) -> pathlib.Path:
    """An empty package for another architecture, as another machine would contribute it."""
    architecture = "amd64" if run("dpkg", "--print-architecture").strip() == "arm64" else "arm64"
    version = run(binary(), "--version").split()[1].replace("-", "~", 1) + "-1"
    fields = {"Package": "althing", "Version": version, "Architecture": architecture}
    fields |= {"Maintainer": "Nobody <nobody@example.invalid>", "Description": "empty"}
    (folder / "empty/DEBIAN").mkdir(parents=True)
    (folder / "empty/DEBIAN/control").write_text("".join(f"{name}: {value}\n" for name, value in fields.items()))
    package = folder / f"included/althing_{version}_{architecture}.deb"
    package.parent.mkdir()
    run("dpkg-deb", "--build", folder / "empty", package)
    return package


def check(folder: pathlib.Path) -> None:
    key, release = new_key("maintainer"), folder / "release"
    foreign, own = foreign_package(folder), folder / "own"
    variables = [f"BINARY={binary()}", "PARTS=deb", "COMPRESSION=none"]
    run("env", *variables, f"OUTPUT={own}", ROOT / "deploy/release", "--unsigned")
    assert [file.suffix for file in own.iterdir()] == [".deb"]
    variables += [f"OUTPUT={release}", f"INCLUDE={foreign.parent}"]
    build = lambda *more: attempt("env", *variables, *more, ROOT / "deploy/release")
    for wrong in ("SIGNING_KEY=", "SIGNING_KEY=nobody@", "PARTS=rpm", f"INCLUDE={folder}", f"INCLUDE={own}"):
        code, shown = build(f"SIGNING_KEY={key}", wrong)
        assert code != 0 and wrong.split("=")[0] in shown and not release.exists(), shown
    code, shown = build(f"SIGNING_KEY={key}")
    assert code == 0, shown
    assert "exists" in build(f"SIGNING_KEY={key}")[1]
    run("gpgv", "--keyring", release / "apt/althing.gpg", release / "SHA256SUMS.asc", release / "SHA256SUMS")
    assert run("env", "--chdir", release, "sha256sum", "--check", "SHA256SUMS").count(".deb: OK") == 2
    print("ok: the checksums and their signature", flush=True)

    architecture = foreign.stem.rpartition("_")[2]
    dists = release / "apt/dists/stable"
    index = (dists / f"main/binary-{architecture}/Packages").read_text()
    assert re.findall(r"^Filename: pool/(.*)", index, re.MULTILINE) == [foreign.name], index
    assert re.search(rf"^Architectures: .*{architecture}", (dists / "InRelease").read_text(), re.MULTILINE)
    print("ok: the repository has both architectures", flush=True)

    code, shown = install(release / "apt")
    assert code == 0 and run(binary(), "--version") in shown, shown
    print("ok: apt install", flush=True)

    damage = "printf x | dd of=$(echo /srv/apt/pool/*_$(dpkg --print-architecture).deb) bs=1 seek=9999999 conv=notrunc"
    code, shown = install(release / "apt", damage)
    assert code != 0 and "Hash Sum mismatch" in shown, shown
    run("gpg", "--yes", "--output", release / "apt/althing.gpg", "--export", new_key("stranger"))
    code, shown = install(release / "apt")
    assert code != 0 and "is not signed" in shown, shown
    print("ok: apt refuses a changed package, and another key", flush=True)


def main() -> None:
    if os.geteuid() != 0:
        print("SKIPPED: a root of its own needs root")
        sys.exit(0)
    prepare(PROGRAMS)
    with tempfile.TemporaryDirectory(prefix="althing-release-") as name:
        folder = pathlib.Path(name)
        (folder / "keys").mkdir(mode=0o700)
        os.environ["GNUPGHOME"] = str(folder / "keys")
        try:
            check(folder)
        finally:
            run("gpgconf", "--kill", "gpg-agent")


if __name__ == "__main__":
    main()
