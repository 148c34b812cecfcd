"""
Draw SVG charts into the results directory.

Charts are optional. The ``draw_*`` functions do nothing unless matplotlib is installed,
for example by ``make install-bench``. Each takes the name of the output file, without
an extension, as its first argument.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from bench.harness.results import results_dir

Curves = Mapping[str, Sequence[tuple[float, float]]]
"""The (x, y) points of each curve, by label."""


def draw_bars(
    name: str,
    *,
    title: str,
    groups: Sequence[str],
    series: Mapping[str, Sequence[float]],
    x_label: str,
) -> None:
    """Draw grouped horizontal bars. Each series has one value for each group."""
    figure = new_figure(height=1 + 0.3 * len(groups) * len(series))
    if figure is None:
        return
    axes = figure.add_subplot()
    thickness = 0.8 / len(series)
    for index, (label, values) in enumerate(series.items()):
        positions = [group + index * thickness for group in range(len(groups))]
        bars = axes.barh(positions, values, thickness, label=label)
        axes.bar_label(bars, fmt="%.3g", padding=3)
    center = 0.4 - thickness / 2
    axes.set_yticks([group + center for group in range(len(groups))], groups)
    axes.invert_yaxis()
    axes.margins(x=0.12)
    label_axes(axes, title=title, x_label=x_label)
    save_figure(figure, name)


def draw_lines(
    name: str,
    *,
    title: str,
    curves: Curves,
    x_label: str,
    y_label: str,
    log_y: bool = False,
    doubling_x: bool = False,
) -> None:
    """Draw a line chart. With ``doubling_x``, the x axis is logarithmic too."""
    figure = new_figure()
    if figure is None:
        return
    axes = figure.add_subplot()
    for label, points in curves.items():
        xs, ys = zip(*points, strict=True)
        axes.plot(xs, ys, marker="o", label=label)
    if log_y:
        axes.set_yscale("log", subs=[2, 5])
        axes.yaxis.set_major_formatter("{x:g}")
        axes.yaxis.set_minor_formatter("{x:g}")
        axes.grid(axis="y", which="minor", alpha=0.3)
    else:
        axes.set_ylim(bottom=0)
    if doubling_x:
        axes.set_xscale("log", base=2)
        ticks = sorted({x for points in curves.values() for x, _ in points})
        axes.set_xticks(ticks, [f"{x:g}" for x in ticks])
    label_axes(axes, title=title, x_label=x_label, y_label=y_label)
    save_figure(figure, name)


def draw_cdf(
    name: str, *, title: str, samples: Mapping[str, Sequence[float]], x_label: str
) -> Path | None:
    """Draw the cumulative distribution of each sample, and return the file's path."""
    figure = new_figure()
    if figure is None:
        return None
    axes = figure.add_subplot()
    for label, values in samples.items():
        fractions = [rank / len(values) for rank in range(len(values) + 1)]
        axes.step([0.0, *sorted(values)], fractions, where="post", label=label)
    axes.set_xlim(left=0)
    label_axes(axes, title=title, x_label=x_label, y_label="Fraction of runs")
    return save_figure(figure, name)


def new_figure(width: float = 8, height: float = 5) -> Any:
    """Return a figure of the given size in inches, or None without matplotlib."""
    try:
        from matplotlib.figure import Figure
    except ImportError:
        return None
    return Figure(figsize=(width, height), layout="tight")


def label_axes(axes: Any, *, title: str, x_label: str, y_label: str = "") -> None:
    """Add the title, axis labels and grid, and a legend if there are several series."""
    axes.set_title(title)
    axes.set_xlabel(x_label)
    axes.set_ylabel(y_label)
    axes.grid(alpha=0.3)
    axes.set_axisbelow(True)
    _, labels = axes.get_legend_handles_labels()
    if axes.get_legend() is None and len(labels) > 1:
        axes.legend()


def save_figure(figure: Any, name: str) -> Path:
    """Write a figure to ``NAME.svg`` in the results directory, and return the path."""
    from matplotlib import rc_context

    path = results_dir() / f"{name}.svg"
    path.parent.mkdir(parents=True, exist_ok=True)
    # Omit the date and fix the element IDs, so that the same data gives the same file.
    with rc_context({"svg.hashsalt": name}):
        figure.savefig(path, metadata={"Date": None})
    return path
