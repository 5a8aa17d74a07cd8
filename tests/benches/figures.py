"""What `peers.py` has measured. A figure that it has not measured is `None`."""

import dataclasses


@dataclasses.dataclass
class Traffic:
    """Stored chat messages at a fixed rate. The figures cover all rounds together."""

    rate: int
    clients: int
    messages: int
    # With a failure, the figures are those of the rounds so far, and appear in no table or plot.
    failure: str | None
    cpu_us: float | None = None
    median_ms: float | None = None
    p99_ms: float | None = None

    def __str__(self) -> str:
        figures = self.failure or f"{self.cpu_us:.0f} µs, median {self.median_ms:.2f} ms, p99 {self.p99_ms:.2f} ms"
        return f"{self.clients} clients, {self.rate} messages a second: {figures}"


@dataclasses.dataclass
class Figures:
    """One server. Processor times are those of all its processes, with the database."""

    # By rising rate, up to the first failure.
    messages: list[Traffic] = dataclasses.field(default_factory=list)
    crowd: Traffic | None = None
    idle_node_mib: float | None = None
    session_kib: float | None = None
    logins: int = 0
    login_cpu_us: float | None = None


def baseline_of(name: str) -> str:
    """The name of the same server with the earlier release."""
    return name.replace("Althing", "Baseline")


def is_baseline(name: str) -> bool:
    return name.startswith("Baseline")
