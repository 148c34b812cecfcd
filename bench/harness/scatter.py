"""A scatter plot with error bars, for showing a trade-off between two metrics."""

from collections.abc import Mapping
from math import log10
from typing import Any, NamedTuple

from bench.harness.charts import label_axes, new_figure, save_figure, series_style
from bench.harness.stats import Interval

LINEAR_THRESHOLD = 0.1
"""The y axis is logarithmic above this value and linear below it, so that it has 0."""

OVERLAP_WIDTH = 0.04
"""Horizontal distance below which points overlap, as a fraction of the plot's width."""

OVERLAP_HEIGHT = 0.15
"""Vertical distance below which points overlap, in powers of ten."""


class Point(NamedTuple):
    """A measurement with a 95% confidence interval for each coordinate."""

    x: float
    x_interval: Interval
    y: float
    y_interval: Interval
    runs: int


def draw_scatter(
    name: str, *, title: str, points: Mapping[str, Point], x_label: str, y_label: str
) -> None:
    """
    Draw numbered points with error bars to ``NAME.svg``. This requires matplotlib.
    """
    figure = new_figure(width=12)
    if figure is None:
        return
    axes = figure.add_subplot()
    for index, (label, point) in enumerate(points.items()):
        color, marker = series_style(index)
        axes.errorbar(
            [point.x],
            [point.y],
            xerr=_error_bar(point.x, point.x_interval),
            yerr=_error_bar(point.y, point.y_interval),
            fmt=marker,
            color=color,
            fillstyle="none",
            # Hollow markers of different sizes stay visible when they coincide.
            markersize=5 + 1.5 * (len(points) - index),
            capsize=4,
            label=f"{index + 1}  {label}, {point.runs} runs",
        )
    _annotate_with_numbers(axes, points)
    axes.set_yscale("symlog", linthresh=LINEAR_THRESHOLD)
    axes.set_ylim(bottom=-LINEAR_THRESHOLD / 5)
    axes.set_xlim(left=0)
    axes.legend(loc="upper left", bbox_to_anchor=(1, 1), markerscale=0.5)
    label_axes(axes, title=title, x_label=x_label, y_label=y_label)
    save_figure(figure, name)


def group_overlapping(points: Mapping[str, Point]) -> list[list[str]]:
    """Group the labels of points that are too close to be annotated separately."""
    plot_width = max((point.x for point in points.values()), default=1.0) or 1.0
    groups: list[list[str]] = []
    for label, point in points.items():
        for group in groups:
            first = points[group[0]]
            x_overlaps = abs(point.x - first.x) < OVERLAP_WIDTH * plot_width
            y_overlaps = abs(_height(point) - _height(first)) < OVERLAP_HEIGHT
            if x_overlaps and y_overlaps:
                group.append(label)
                break
        else:
            groups.append([label])
    return groups


def _annotate_with_numbers(axes: Any, points: Mapping[str, Point]) -> None:
    """Label each point with its legend number. Overlapping points share one label."""
    numbers = {label: str(number) for number, label in enumerate(points, start=1)}
    for group in group_overlapping(points):
        anchor = points[group[0]]
        is_shared = len(group) > 1
        axes.annotate(
            ", ".join(numbers[label] for label in group),
            (anchor.x, anchor.y),
            xytext=(-9 if is_shared else 9, 7),
            ha="right" if is_shared else "left",
            textcoords="offset points",
            weight="bold",
        )


def _height(point: Point) -> float:
    """Return a point's y position, in powers of ten above ``LINEAR_THRESHOLD``."""
    if point.y < LINEAR_THRESHOLD:
        return point.y / LINEAR_THRESHOLD - 1
    return log10(point.y / LINEAR_THRESHOLD)


def _error_bar(value: float, interval: Interval) -> list[list[float]]:
    lower, upper = interval
    return [[max(0.0, value - lower)], [max(0.0, upper - value)]]
