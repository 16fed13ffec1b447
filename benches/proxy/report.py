"""Formats the results as a Markdown table and as an SVG chart."""

from html import escape

from rows import Row, Values

Results = list[tuple[Row, Values]]

PANELS_ACROSS = 3
PANEL_WIDTH = 280
HEADING_HEIGHT = 42
LABEL_WIDTH = 72
BAR_WIDTH_MAX = 136
BAR_PITCH = 19
MARGIN = 18
# The chart has its own background, so it stays legible where the page's theme differs from the browser's.
STYLE = """<style>
text { font: 12px -apple-system, "Segoe UI", Helvetica, Arial, sans-serif; fill: #1f2328 }
.title { font-size: 13px; font-weight: 600 } .unit { fill: #59636e } .background { fill: #fff } path { stroke: #818b98 }
rect { fill: #afb8c1 } .before { fill: #9ecbff } .meshstore { fill: #0969da }
@media (prefers-color-scheme: dark) {
  text { fill: #f0f6fc } .unit { fill: #9198a1 } .background { fill: #0d1117 }
  rect { fill: #656c76 } .before { fill: #28558f } .meshstore { fill: #4493f8 }
}
</style>"""


def number(value: float) -> str:
    """Formats a value, with a decimal only below 100."""
    return f"{value:,.0f}" if value >= 100 else f"{value:.1f}"


def table(results: Results, columns: list[str]) -> str:
    """Returns a Markdown table, with a dash where a row does not apply to a column."""
    lines = [["", "unit", *columns], ["---", "---", *["---:"] * len(columns)]]
    for row, values in results:
        lines.append([row.subject, row.unit, *(number(values[name]) if name in values else "–" for name in columns)])
    return "\n".join(f"| {' | '.join(cells)} |" for cells in lines)


def chart(results: Results) -> str:
    """Returns an SVG image with one panel for each row."""
    panels = []
    y = MARGIN
    for first in range(0, len(results), PANELS_ACROSS):
        line = results[first : first + PANELS_ACROSS]
        for index, (row, values) in enumerate(line):
            panels.append(f'<g transform="translate({MARGIN + index * PANEL_WIDTH} {y})">\n{panel(row, values)}\n</g>')
        y += HEADING_HEIGHT + BAR_PITCH * max(len(values) for _, values in line) + MARGIN
    width = MARGIN + PANEL_WIDTH * min(len(results), PANELS_ACROSS)
    header = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{y}" viewBox="0 0 {width} {y}" role="img">',
        "<title>CPU time, throughput and memory of the proxy</title>",
        STYLE,
        '<rect class="background" width="100%" height="100%" rx="6"/>',
    ]
    return "\n".join([*header, *panels, "</svg>\n"])


def panel(row: Row, values: Values) -> str:
    """Draws one bar for each column, on a linear scale from zero."""
    elements = [
        f'<text class="title" y="13">{escape(row.subject)}</text>',
        f'<text class="unit" y="30">{escape(row.unit)}, {row.better} is better</text>',
    ]
    for index, (name, value) in enumerate(values.items()):
        y = HEADING_HEIGHT + index * BAR_PITCH
        width = BAR_WIDTH_MAX * value / max(values.values()) if value > 0 else 0
        elements += [
            f'<text y="{y + 11}">{name}</text>',
            f'<rect class="{name}" x="{LABEL_WIDTH}" y="{y}" width="{width:.1f}" height="13"/>',
            f'<text x="{LABEL_WIDTH + width + 5:.1f}" y="{y + 11}">{number(value)}</text>',
        ]
    elements.append(f'<path d="M{LABEL_WIDTH} {HEADING_HEIGHT - 3}v{len(values) * BAR_PITCH}"/>')
    return "\n".join(elements)
