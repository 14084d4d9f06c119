"""A bar chart of ratios, as SVG."""

import math
from collections.abc import Iterator, Mapping, Sequence
from html import escape

# These are readable on a light page and on a dark one.
TEXT, COLOURS = "#7d8590", ("#2f81f7", "#d2792b")
WIDTH, LABEL_WIDTH, BARS_WIDTH = 720, 240, 440
TOP, BAR, GAP = 62, 12, 8


def bar_chart(title: str, series: Sequence[str], rows: Mapping[str, Sequence[float]], unit: str) -> str:
    """A row has a ratio for the first series, or for each. A line marks the ratio 1, which is named `unit`."""
    scale = BARS_WIDTH / math.ceil(max(map(max, rows.values())))
    bottom = TOP + sum(len(it) * BAR + GAP for it in rows.values())
    one = LABEL_WIDTH + scale

    def shapes() -> Iterator[str]:
        yield f"<title>{escape(title)}</title>"
        yield text(8, 18, title, 'font-size="14" font-weight="bold"')
        for nth, (name, colour) in enumerate(zip(series, COLOURS, strict=False)):
            yield bar(LABEL_WIDTH + 200 * nth, 34, BAR, colour) + text(LABEL_WIDTH + 200 * nth + BAR + 6, 44, name)
        top = TOP
        for name, ratios in rows.items():
            yield text(LABEL_WIDTH - 8, top + len(ratios) * BAR / 2 + 4, name, 'text-anchor="end"')
            for ratio, colour in zip(ratios, COLOURS, strict=False):
                end = LABEL_WIDTH + max(ratio, 1) * scale
                yield bar(LABEL_WIDTH, top, ratio * scale, colour) + text(
                    end + 5, top + 10, f"{ratio:.1f}", 'font-size="11"'
                )
                top += BAR
            top += GAP
        yield f'<path d="M{one:.0f} {TOP - 6}V{bottom}" stroke="{TEXT}" stroke-dasharray="3"/>'
        yield text(one, bottom + 14, unit, 'text-anchor="middle"')

    style = f'font-family="sans-serif" font-size="12" fill="{TEXT}"'
    size = f'width="{WIDTH}" viewBox="0 0 {WIDTH} {bottom + 22}"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" role="img" {size} {style}>'
    return "\n".join([head, *shapes(), "</svg>\n"])


def bar(left: float, top: float, width: float, colour: str) -> str:
    return f'<rect x="{left:.0f}" y="{top:.0f}" width="{width:.0f}" height="{BAR - 1}" fill="{colour}"/>'


def text(left: float, baseline: float, words: str, style: str = "") -> str:
    return f'<text x="{left:.0f}" y="{baseline:.0f}"{style and " " + style}>{escape(words)}</text>'
