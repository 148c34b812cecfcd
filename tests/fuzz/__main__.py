"""
Search for inputs that crash a parser or make it expensive, with atheris.

Usage: python -m tests.fuzz SECONDS [TARGET]...

Each target runs for SECONDS. Its corpus and its findings are kept in build/fuzz.
"""

import subprocess
import sys
from collections.abc import Callable, Iterator
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from time import process_time

import atheris

from tests.fuzz.costs import Parser, check_costs, reads_of

MAX_INPUT_BYTES = 2000
"""The size of an input before ``costs.Shape`` stretches it."""

MAX_CPU_SECONDS = 2.0
"""The most that one input of up to 64 KiB may cost. Instrumented code is several times
slower."""

INSTRUMENTED = (
    "gossipchat.server",
    "gossipchat.cluster.member.net.tls_screen",
    "gossipchat.chat.node.services.attachments.file_links",
    "gossipchat.chat.node.services.people.accounts",
    "gossipchat.chat.team.joining.join_messages",
    "gossipchat.cluster.wire",
    "twisted.web.http",
    # wsproto.connection only names the frames. Instrumenting it would enlarge the
    # generator that it creates for each read, which would count as the node's memory.
    "wsproto.extensions",
    "wsproto.frame_protocol",
    "wsproto.handshake",
    "wsproto.utilities",
)


def main() -> None:
    """Fuzz the named targets, or all of them."""
    seconds, *names = sys.argv[1:]
    # atheris includes only whole packages, which would take minutes to instrument.
    packages = {name.partition(".")[0] for name in INSTRUMENTED}
    modules = (module for package in packages for module in _modules_in(package))
    others = [module for module in modules if not module.startswith(INSTRUMENTED)]
    with atheris.instrument_imports(include=packages, exclude=others):
        from tests.fuzz.targets import TARGETS

    if len(names) != 1:
        # libFuzzer ends its process, so each target needs its own.
        command = [sys.executable, "-m", "tests.fuzz", seconds]
        statuses = [subprocess.call([*command, name]) for name in names or TARGETS]
        sys.exit(any(statuses))

    target = TARGETS[names[0]]
    corpus = Path("build/fuzz", names[0])
    corpus.mkdir(parents=True, exist_ok=True)
    for number, seed in enumerate(target.inputs() + target.long_lists()):
        (corpus / f"seed-{number}").write_bytes(seed)
    options = [
        f"-max_total_time={seconds}",
        f"-max_len={MAX_INPUT_BYTES}",
        f"-artifact_prefix={corpus}-",
    ]
    atheris.Setup([sys.argv[0], str(corpus), *options], partial(_check, target.run))
    atheris.Fuzz()


def _modules_in(package: str) -> Iterator[str]:
    spec = find_spec(package)
    assert spec is not None and spec.origin is not None
    root = Path(spec.origin).parent
    for path in root.rglob("*.py"):
        yield ".".join(path.relative_to(root.parent).with_suffix("").parts)


def _check(run: Parser, data: bytes) -> None:
    if _cpu_seconds(check_costs, run, data) <= MAX_CPU_SECONDS:
        return
    # The time may have gone into tracing memory, an import or the garbage collector.
    cost = min(_cpu_seconds(run, reads_of(data)) for _ in range(2))
    assert cost <= MAX_CPU_SECONDS, f"the input took {cost:.2f} s of CPU time"


def _cpu_seconds(function: Callable[..., object], *arguments: object) -> float:
    started = process_time()
    function(*arguments)
    return process_time() - started


if __name__ == "__main__":
    main()
