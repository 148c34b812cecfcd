"""Run many simulations in parallel, on the local CPUs or on a Dask cluster."""

import gc
import sys
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from typing import Any, TypeVar

from bench.harness.progress import ProgressBar
from bench.harness.results import format_run_count

Job = TypeVar("Job")
Result = TypeVar("Result")

GC_THRESHOLD = 100_000
"""A simulation creates many long-lived objects. With the default threshold, garbage
collection would dominate its run time."""


def sweep(
    simulate: Callable[[Job], Result],
    jobs: Sequence[Job],
    workers: int | None = None,
    dask: str | None = None,
) -> list[Result]:
    """
    Run every job while showing a progress bar, and return the results in job order.

    Args:
        simulate: The function to call with each job. It must be picklable.
        jobs: The arguments for the function.
        workers: The number of local processes, by default one per CPU.
        dask: The address of a Dask scheduler to use instead of local processes.
    """
    if dask is None:
        pending = _run_locally(simulate, jobs, workers)
    else:
        pending = _run_on_dask(simulate, jobs, dask)
    report_progress = ProgressBar(stages=1).start_stage(
        f"simulating {format_run_count(len(jobs))}"
    )
    results = []
    for result in pending:
        results.append(result)
        report_progress(len(results), len(jobs))
    return results


def _run_locally(
    simulate: Callable[[Job], Result], jobs: Sequence[Job], workers: int | None
) -> Iterator[Result]:
    with ProcessPoolExecutor(
        max_workers=workers, initializer=gc.set_threshold, initargs=(GC_THRESHOLD,)
    ) as pool:
        yield from pool.map(simulate, jobs)


def _run_on_dask(
    simulate: Callable[[Job], Result], jobs: Sequence[Job], scheduler: str
) -> Iterator[Result]:
    try:
        from distributed import Client
    except ImportError:
        sys.exit("--dask requires the distributed package: pip install distributed")
    try:
        client = Client(scheduler)
    except (OSError, ValueError) as exc:
        sys.exit(f"cannot connect to the Dask scheduler at {scheduler}: {exc}")
    with client:
        futures: list[Any] = client.map(simulate, jobs, pure=False)
        for future in futures:
            yield future.result()
