#!/usr/bin/env python3
"""Draws docs/reference/benchmarks.svg from the ratios in the tables of benchmarks.md."""

import math
import re
from html import escape
from pathlib import Path

PAGE = Path(__file__).resolve().parents[2] / "docs/reference/benchmarks.md"

# Each panel has a title and its series. A series has a name, the mark of its table, and its column.
PANELS = [
    ("Beside Ceph, three copies", [
        ("exclusive", "ceph", "exclusive / CephFS"),
        ("strict", "ceph", "strict / CephFS"),
        ("block", "ceph", "block / RBD"),
    ]),
    ("Beside JuiceFS, one copy", [
        ("loopback", "data-path-workloads", "/ JuiceFS"),
        ("round trips of 1 ms", "data-path-delay", "/ JuiceFS"),
    ]),
    ("Beside the plain disk, one copy", [
        ("loopback", "data-path-workloads", "/ plain"),
        ("round trips of 1 ms", "data-path-delay", "/ plain"),
    ]),
]

# Series differ in shape too, for readers who cannot tell the colors apart.
MARKERS = [
    ("#0072b2", "m-4.5 0a4.5 4.5 0 1 0 9 0a4.5 4.5 0 1 0-9 0z"),
    ("#d55e00", "m0-5l5 9h-10z"),
    ("#009e73", "m-4-4h8v8h-8z"),
]

WIDTH, LABELS_END, CENTER, ROW = 780, 245, 505, 19
OCTAVE, OCTAVES = 54, 4  # Pixels for a factor of two, and such steps on each side of 1.


def ratios(page, mark, column):
    """The first number in each cell of a column, by the title of its row."""
    block = page.split(f"<!-- {mark} begin -->")[1].split(f"<!-- {mark} end -->")[0].replace("`", "")
    lines = [line for line in block.splitlines() if line.startswith("|")]
    header, _, *rows = [[cell.strip() for cell in line.strip("|").split("|")] for line in lines]
    if column not in header:
        return {}
    cells = {re.sub(r" \(.*\)", "", row[0]): row[header.index(column)] for row in rows}
    return {title: float(cell.split()[0]) for title, cell in cells.items() if cell}


def text(x, y, words, anchor="start", weight="normal"):
    return f'<text x="{x}" y="{y + 4}" text-anchor="{anchor}" font-weight="{weight}">{escape(words)}</text>'


def marker(x, y, number):
    color, shape = MARKERS[number]
    return f'<path d="M{x:.0f} {y}{shape}" fill="{color}" fill-opacity=".85"/>'


def point(ratio, y, number):
    """A ratio beyond the axis is drawn at its end, with its value."""
    steps = math.log2(max(ratio, 0.001))
    if abs(steps) <= OCTAVES:
        return marker(CENTER + steps * OCTAVE, y, number)
    side = 1 if steps > 0 else -1
    end = CENTER + side * OCTAVE * OCTAVES
    return marker(end, y, number) + text(end + side * 9, y, f"{ratio:g}", "start" if side > 0 else "end")


def panel(page, title, series, top):
    """The elements of a panel, and where it ends."""
    columns = [ratios(page, mark, column) for _, mark, column in series]
    rows = list(dict.fromkeys(row for column in columns for row in column))
    half, first, height = OCTAVE * OCTAVES, top + 14, ROW * len(rows)
    left, bottom = CENTER - half, first + height
    parts = [text(12, top, title, weight="bold")]
    for number, (name, *_) in enumerate(series):
        parts += [marker(left + 5 + 100 * number, top, number), text(left + 15 + 100 * number, top, name)]
    for x, color in ((left, "#fbf0ea"), (CENTER, "#ecf4fa")):
        parts.append(f'<rect x="{x}" y="{first}" width="{half}" height="{height}" fill="{color}"/>')
    for step in range(-OCTAVES, OCTAVES + 1):
        x = CENTER + step * OCTAVE
        parts.append(f'<path d="M{x} {first}v{height}" stroke="{"#ccc" if step else "#444"}"/>')
        parts.append(text(x, bottom + 11, f"1/{2 ** -step}" if step < 0 else f"{2 ** step}", "middle"))
    for index, row in enumerate(rows):
        y = first + ROW * index + ROW // 2
        parts += [text(LABELS_END, y, row, "end"), f'<path d="M{left} {y}h{2 * half}" stroke="#e2e2e2"/>']
        parts += [point(column[row], y, number) for number, column in enumerate(columns) if row in column]
    return parts, bottom + 42


def main():
    page, top = PAGE.read_text(encoding="utf-8"), 46
    parts = [text(CENTER - 12, 16, "← Holdfast is slower", "end"), text(CENTER + 12, 16, "Holdfast is faster →")]
    for title, series in PANELS:
        more, top = panel(page, title, series, top)
        parts += more
    size = f'width="{WIDTH}" height="{top - 14}"'
    start = f'<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 {WIDTH} {top - 14}"'
    lines = [f'{start} font-family="sans-serif" font-size="12" fill="#222">', f'<rect {size} fill="#fff"/>']
    PAGE.with_suffix(".svg").write_text("\n".join([*lines, *parts, "</svg>\n"]), encoding="utf-8")


if __name__ == "__main__":
    main()
