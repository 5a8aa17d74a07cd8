"""A system clock that a test can set, through libfaketime. Monotonic clocks are unaffected."""

import pathlib

FAKETIME = "usr/lib/*/faketime/libfaketimeMT.so.1"


class FakeClock:
    """A file with the clock's offset, which libfaketime reads each second."""

    def __init__(self, path: pathlib.Path) -> None:
        self.path = path
        self.set(0)

    def variables(self) -> dict[str, str]:
        """The environment of a process that has this clock. It must be linked dynamically."""
        library = next(pathlib.Path("/").glob(FAKETIME), None)
        assert library, "libfaketime is needed: apt-get install libfaketime"
        return {
            "LD_PRELOAD": str(library),
            "FAKETIME_TIMESTAMP_FILE": str(self.path),
            "FAKETIME_CACHE_DURATION": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
            "NO_FAKE_STAT": "1",
        }

    def set(self, offset_s: float) -> None:
        new = self.path.with_suffix(".new")
        new.write_text(f"{offset_s:+.0f}\n")
        new.replace(self.path)
