"""The figures of `peers.py` as SVG: processor time and p99 against the rate of messages, on logarithmic axes."""

import dataclasses
import math

from figures import Figures, baseline_of, is_baseline

PANELS = {"cpu_us": "CPU per message, µs", "p99_ms": "p99 latency, ms"}
# These colours and the grey can be read on white and on black.
COLOURS = ("#2f81f7", "#1a9e77", "#d9730d", "#c060b0")
GREY = "#7d8590"
WIDTH, HEIGHT = 840, 370
# The area of the lines within a panel.
LEFT, RIGHT, TOP, BOTTOM = 60, 400, 34, 274
LEGEND_Y = 340


@dataclasses.dataclass(frozen=True)
class Axis:
    """Maps values from `low` to `high` to pixels from `start` to `end`."""

    low: float
    high: float
    start: float
    end: float

    def pixel(self, value: float) -> int:
        share = math.log(value / self.low) / math.log(self.high / self.low)
        return round(self.start + share * (self.end - self.start))


def ticks(values: list[float]) -> list[float]:
    """Round numbers that enclose the values."""
    steps = [step * 10.0**power for power in range(-3, 9) for step in (1, 3)]
    low, high = max(step for step in steps if step < min(values)), min(step for step in steps if step > max(values))
    return [step for step in steps if low <= step <= high]


def text(x: float, y: float, content: str, anchor: str = "middle") -> str:
    return f'<text x="{x:g}" y="{y:g}" text-anchor="{anchor}">{content}</text>'


def line(points: list[tuple[int, int]], style: str) -> str:
    return f'<polyline points="{" ".join(f"{x},{y}" for x, y in points)}" fill="none" {style}/>'


def panel(
    title: str, series: dict[str, dict[int, float]], styles: dict[str, str], x_title: str = "stored messages a second"
) -> list[str]:
    rates = sorted({rate for points in series.values() for rate in points})
    levels = ticks([value for points in series.values() for value in points.values()])
    x, y = Axis(rates[0] / 1.2, rates[-1] * 1.2, LEFT, RIGHT), Axis(levels[0], levels[-1], BOTTOM, TOP)
    middle, grid = (LEFT + RIGHT) / 2, f'stroke="{GREY}" opacity=".3"'
    parts = [text(middle, TOP - 14, title), text(middle, BOTTOM + 38, x_title)]
    for rate in rates:
        at = x.pixel(rate)
        parts += [line([(at, TOP), (at, BOTTOM)], grid), text(at, BOTTOM + 18, f"{rate:,}")]
    for level in levels:
        at = y.pixel(level)
        parts += [line([(LEFT, at), (RIGHT, at)], grid), text(LEFT - 6, at + 4, f"{level:,g}", "end")]
    for name, values in series.items():
        points = [(x.pixel(rate), y.pixel(value)) for rate, value in values.items()]
        parts.append(line(points, styles[name]))
        parts += [f'<circle cx="{cx}" cy="{cy}" r="2" fill="none" {styles[name]}/>' for cx, cy in points]
    return parts


def plot(servers: dict[str, Figures]) -> str:
    """A line ends at the highest rate that its server has kept. Without any such rate, the result is empty."""
    kept = {name: [one for one in figures.messages if not one.failure] for name, figures in servers.items()}
    if not any(kept.values()):
        return ""
    styles, legend = {}, []
    for column, (name, colour) in enumerate(zip((name for name in servers if not is_baseline(name)), COLOURS)):
        styles[baseline_of(name)] = f'stroke="{colour}" stroke-width="1.5" stroke-dasharray="5 4"'
        styles[name] = f'stroke="{colour}" stroke-width="2.5"'
        for row, one in enumerate(one for one in dict.fromkeys((name, baseline_of(name))) if one in servers):
            x, y = LEFT + column * 200, LEGEND_Y + row * 18
            legend += [line([(x, y), (x + 24, y)], styles[one]), text(x + 30, y + 4, one, "start")]
    size = f'width="{WIDTH}" height="{HEIGHT}" viewBox="0 0 {WIDTH} {HEIGHT}"'
    parts = [f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13" fill="{GREY}">']
    for number, (field, title) in enumerate(PANELS.items()):
        series = {name: {one.rate: getattr(one, field) for one in traffic} for name, traffic in kept.items()}
        parts += [f'<g transform="translate({number * WIDTH // 2})">', *panel(title, series, styles), "</g>"]
    return "\n".join([*parts, *legend, "</svg>"])
