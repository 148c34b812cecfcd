"""Tests for the labels on the benchmarks' scatter plot."""

from bench.harness.scatter import Point, group_overlapping


def test_points_that_overlap_on_the_logarithmic_axis_share_a_label() -> None:
    """On the y axis, 45 and 50 are close together, but 0.01 and 0.09 are far apart."""
    coordinates = {
        "a": (4.0, 0.0),
        "b": (14.0, 45.0),
        "c": (10.0, 0.01),
        "d": (14.1, 50.0),
        "e": (10.0, 0.09),
        "f": (18.0, 45.0),
    }
    points = {
        label: Point(x=x, x_interval=(x, x), y=y, y_interval=(y, y), runs=1)
        for label, (x, y) in coordinates.items()
    }

    assert group_overlapping(points) == [["a"], ["b", "d"], ["c"], ["e"], ["f"]]
