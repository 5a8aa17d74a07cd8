"""A Debian 13 with the desktop clients, and a screen in it that tests operate and read."""

import os
import pathlib
import shutil
import subprocess
import sys

from harness.node import ROOT
from harness.wait import TIMEOUT_S, until

TARGET = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
DEBIAN = TARGET / "debian-desktop"
LOGS = TARGET / "desktop-test"
PACKAGES = ["gajim", "dino-im", "ca-certificates", "dbus-daemon", "fonts-dejavu-core", "librsvg2-common"]
PACKAGES += ["xvfb", "xdotool", "xclip", "scrot", "at-spi2-core", "gir1.2-atspi-2.0"]
INSTALL = ["env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "install", "-y", "--no-install-recommends"]
# Gajim refuses to run as root.
NOBODY = 65534


def run(*words: object) -> None:
    done = subprocess.run(list(map(str, words)), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    assert done.returncode == 0, f"{words}: exit code {done.returncode}\n{done.stdout}"


def install() -> None:
    """Makes the Debian system, unless it exists."""
    if DEBIAN.exists():
        return
    print(f"making {DEBIAN}; this takes a few minutes, once", flush=True)
    if not shutil.which("debootstrap"):
        run("apt-get", "update")
        run(*INSTALL, "debootstrap")
    part = DEBIAN.with_suffix(".part")
    run("rm", "-rf", "--one-file-system", part)
    part.mkdir(parents=True)
    run("unshare", "--mount", "debootstrap", "--variant=minbase", "trixie", part)
    run("chroot", part, *INSTALL, *PACKAGES)
    part.rename(DEBIAN)


def isolate() -> None:
    """Runs this program again with only loopback, and with mounts and processes that end with it."""
    if os.getpid() != 1:
        os.execvp("unshare", ["unshare", "--net", "--pid", "--mount-proc", "--kill-child", sys.executable, *sys.argv])
    run("ip", "link", "set", "lo", "up")
    run("mount", "-t", "tmpfs", "tmpfs", DEBIAN / "tmp")
    run("mount", "-t", "proc", "proc", DEBIAN / "proc")
    run("mount", "--rbind", "/dev", DEBIAN / "dev")
    shutil.copy(pathlib.Path(__file__).with_name("widgets.py"), DEBIAN / "tmp")
    (DEBIAN / "tmp/.X11-unix").mkdir()
    (DEBIAN / "tmp/.X11-unix").chmod(0o1777)


def trust(authority: pathlib.Path) -> None:
    """Makes this CA the only one of the system."""
    authority.chmod(0o644)
    run("mount", "--bind", authority, DEBIAN / "etc/ssl/certs/ca-certificates.crt")


class Screen:
    """One program on an X server of its own. There is no window manager."""

    def __init__(self, program: str, display: int) -> None:
        self.program, self.home = program, DEBIAN / "tmp" / program
        self.home.mkdir()
        os.chown(self.home, NOBODY, NOBODY)
        self.environment = {
            "PATH": "/usr/sbin:/usr/bin",
            "HOME": f"/tmp/{program}",
            "LANG": "C.UTF-8",
            "DISPLAY": f":{display}",
            "DBUS_SESSION_BUS_ADDRESS": f"unix:path=/tmp/{program}/bus",
            "GSK_RENDERER": "cairo",
            "XDG_RUNTIME_DIR": f"/tmp/{program}",
        }
        self.spawn("Xvfb", f":{display}", "-screen", "0", "1000x700x24", "-noreset")
        self.spawn("dbus-daemon", "--session", f"--address={self.environment['DBUS_SESSION_BUS_ADDRESS']}")
        until(lambda: (DEBIAN / f"tmp/.X11-unix/X{display}").exists() and (self.home / "bus").exists(), "X runs")

    def _command(self, words: tuple[object, ...]) -> list[str]:
        return ["chroot", f"--userspec={NOBODY}:{NOBODY}", str(DEBIAN), *map(str, words)]

    def spawn(self, *words: object) -> None:
        with (LOGS / f"{self.program}.log").open("ab") as log:
            subprocess.Popen(self._command(words), env=self.environment, stdout=log, stderr=log)

    def run(self, *words: object, check: bool = True) -> str:
        command = self._command(words)
        done = subprocess.run(command, env=self.environment, capture_output=True, text=True, timeout=TIMEOUT_S)
        assert done.returncode == 0 or not check, f"{words}: {done.stderr}"
        return done.stdout

    def focus(self, title: str) -> str:
        """Waits for the window with this title, gives it the keyboard, and returns its ID."""
        search = ("xdotool", "search", "--onlyvisible", "--name", f"^{title}$")
        window = until(lambda: self.run(*search, check=False).split(), f"{self.program} shows {title}")[-1]
        self.run("xdotool", "windowfocus", "--sync", window)
        return window

    def enter(self, title: str, text: str) -> None:
        """Types a line into a window."""
        self.focus(title)
        self.run("xdotool", "type", text)
        self.run("xdotool", "key", "Return")

    def paste(self, title: str, png: bytes) -> None:
        """Pastes a picture. xclip also offers its bytes as text, which stays in the input field."""
        (self.home / "picture.png").write_bytes(png)
        clipboard = ("xclip", "-selection", "clipboard", "-target")
        self.spawn(*clipboard, "image/png", f"/tmp/{self.program}/picture.png")
        until(lambda: "image/png" in self.run(*clipboard, "TARGETS", "-out", check=False), "the clipboard is filled")
        self.focus(title)
        self.run("xdotool", "key", "ctrl+v")

    def widgets(self, *to_activate: str) -> list[str]:
        """The lines of widgets.py. It fails while the program starts, or if a window closes meanwhile."""
        return self.run("python3", "/tmp/widgets.py", *to_activate, check=False).splitlines()

    def see(self, widget: str) -> None:
        until(lambda: widget in self.widgets(), f"{self.program} shows {widget}")

    def click(self, button: str) -> None:
        widget = f"button: {button}"
        until(lambda: widget in self.widgets(widget), f"{self.program} shows {widget}")

    def confirm(self, button: str) -> None:
        """Closes a dialog with this button. GTK 4 can crash if its widgets are read while the dialog is closing."""
        self.see(f"button: {button}")
        windows = lambda: set(self.run("xdotool", "search", "--onlyvisible", "--name", ".", check=False).split())
        before = windows()
        self.click(button)
        until(lambda: before - windows(), f"{self.program} closes its dialog")

    def see_colour(self, colour: bytes) -> None:
        """Waits for a row of pixels with this red, green and blue."""

        def is_shown() -> bool:
            self.run("scrot", "--overwrite", f"/tmp/{self.program}/screen.ppm")
            return colour * 50 in (self.home / "screen.ppm").read_bytes()

        until(is_shown, f"{self.program} shows the picture")

    def photograph(self, name: str) -> None:
        """Stores a screenshot and the widgets."""
        (LOGS / f"{self.program}-{name}.txt").write_text("\n".join(self.widgets()))
        self.run("scrot", "--overwrite", f"/tmp/{self.program}/screen.png")
        shutil.copy(self.home / "screen.png", LOGS / f"{self.program}-{name}.png")
