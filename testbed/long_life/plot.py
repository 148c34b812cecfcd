"""Draw the measurements of a long life."""

from operator import attrgetter
from pathlib import Path

from matplotlib.figure import Figure

from testbed.long_life.run import Outcome

PANELS = (
    ("Data directory (MB)", attrgetter("disk_bytes"), 1e6),
    ("Resident memory (MB)", attrgetter("memory_bytes"), 1e6),
    ("Broadcasts read per second", attrgetter("read_rate"), 1),
)
"""The label of each panel, the field of a sample that it shows, and its unit."""


def draw(outcome: Outcome, path: Path, *, title: str) -> None:
    """Write a chart with one panel for each measurement."""
    figure = Figure(figsize=(9, 10), layout="tight")
    all_axes = figure.subplots(len(PANELS) + 1, sharex=True)
    *sample_axes, start_axes = all_axes
    for axes, (label, value_of, unit) in zip(sample_axes, PANELS, strict=True):
        for name, samples in outcome.samples.items():
            minutes = [sample.seconds / 60 for sample in samples]
            values = [value_of(sample) / unit for sample in samples]
            axes.plot(minutes, values, ".", markersize=4, label=name)
        axes.set_ylabel(label)
    start_axes.plot(
        [at / 60 for at, _ in outcome.starts],
        [1000 * seconds for _, seconds in outcome.starts],
        "ko",
    )
    start_axes.set_ylabel("CPU time to start (ms)")
    start_axes.set_xlabel("Minutes")

    began_at, ended_at = outcome.absence
    for axes in all_axes:
        axes.axvspan(began_at / 60, ended_at / 60, color="0.9", label="long absence")
        axes.set_ylim(0, 1.1 * axes.get_ylim()[1])
        axes.grid(alpha=0.3)
    all_axes[0].legend(loc="lower right", ncols=4)
    all_axes[0].set_title(title)
    path.parent.mkdir(parents=True, exist_ok=True)
    figure.savefig(path)
