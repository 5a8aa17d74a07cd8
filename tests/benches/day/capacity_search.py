"""The steps of `capacity.py`: whether one was sustained, and which load the next one has."""

import dataclasses
import enum
import math

from day.plan import TYPING_S
from day.results import Latency

MESSAGE_P99_MS = 250
# A slower resumption would delay the text that its user is typing.
RESUMPTION_P99_MS = TYPING_S * 1000
# A generator that lags more delays the messages, or offers less than the planned load. Its step says nothing.
GENERATOR_P99_MS = 50
# The search ends when a failed load is at most this many times a sustained one.
PRECISION = 1.05
MAX_STEPS = 14
MAX_DISCARDED_STEPS = 2


class Verdict(enum.StrEnum):
    SUSTAINED = "sustained"
    FAILED = "failed"
    DISCARDED = "discarded"


@dataclasses.dataclass
class Step:
    """One load under the quota."""

    phones: int
    # A step ends early once it cannot be sustained any more.
    seconds: float
    messages_per_second: float
    message: Latency
    resumption: Latency
    generator_delay: Latency
    # Of one core.
    node_percents: list[float]
    database_percent: float
    generator_percent: float

    @property
    def verdict(self) -> Verdict:
        if self.generator_delay.p99_ms > GENERATOR_P99_MS:
            return Verdict.DISCARDED
        is_fast = self.message.p99_ms < MESSAGE_P99_MS and self.resumption.p99_ms < RESUMPTION_P99_MS
        return Verdict.SUSTAINED if is_fast else Verdict.FAILED

    def __str__(self) -> str:
        nodes = " ".join(f"{percent:.1f}" for percent in self.node_percents)
        return (
            f"{self.phones:,} phones: {self.verdict} after {self.seconds:.0f} s; "
            f"{self.messages_per_second:.0f} messages/s; median {self.message.median_ms:.0f} ms; "
            f"p99 of messages {self.message.p99_ms:.0f} ms, of resumptions {self.resumption.p99_ms:.0f} ms, "
            f"of the generator's delay {self.generator_delay.p99_ms:.0f} ms; "
            f"% of a core: nodes {nodes}, database {self.database_percent:.0f}, generator {self.generator_percent:.0f}"
        )


@dataclasses.dataclass
class Search:
    """Moves away from the first load in growing strides until the verdict changes, and then bisects."""

    first_phones: int
    first_stride: float
    steps: list[Step] = dataclasses.field(default_factory=list)

    def _with(self, verdict: Verdict) -> list[Step]:
        return [step for step in self.steps if step.verdict is verdict]

    def best(self) -> Step | None:
        return max(self._with(Verdict.SUSTAINED), key=lambda step: step.phones, default=None)

    def _lowest_failed(self) -> int | None:
        return min((step.phones for step in self._with(Verdict.FAILED)), default=None)

    def is_precise(self) -> bool:
        """Otherwise the best step is only a lower bound."""
        best = self.best()
        failed = self._lowest_failed()
        return best is not None and failed is not None and failed <= math.ceil(best.phones * PRECISION) + 1

    def next_phones(self) -> int | None:
        """The load of the next step, or `None` at the end."""
        discarded = len(self._with(Verdict.DISCARDED))
        if self.is_precise() or len(self.steps) == MAX_STEPS or discarded > MAX_DISCARDED_STEPS:
            return None

        best = self.best()
        failed = self._lowest_failed()
        stride = self.first_stride ** min(len(self.steps) - discarded, 3)
        if best and failed:
            return round(math.sqrt(best.phones * failed))
        if best:
            return round(best.phones * stride)
        return round(failed / stride) if failed else self.first_phones
