"""
Command-line options that several benchmarks share.

Benchmarks can run for hours, so all options are validated before any work starts.
"""

import os
import shutil
from argparse import (
    ArgumentParser,
    ArgumentTypeError,
    Namespace,
    RawDescriptionHelpFormatter,
)
from collections.abc import Callable, Iterable, Sequence
from importlib.util import find_spec
from math import inf, isfinite
from pathlib import Path
from typing import TypeVar

from bench.harness.loopback import should_use_loopback
from bench.harness.systems import GOSSIPCHAT, KINSHIP, SERF, WITHOUT_CHAT, System
from testbed.network.config import NetworkConfig

T = TypeVar("T")

NO_CHAT_SUFFIX = ":no-chat"
"""Follows the path of a checkout whose members run without chat."""


# --- Value parsers, for argparse's `type` argument ------------------------------------


def integer(minimum: int = 1, maximum: float = inf) -> Callable[[str], int]:
    """Return a parser for an integer in the given inclusive range."""

    def parse(text: str) -> int:
        try:
            value = int(text)
        except ValueError:
            raise ArgumentTypeError(f"{text!r} is not an integer") from None
        _check_range(text, value, minimum, maximum)
        return value

    return parse


def number(minimum: float = 0.0, maximum: float = inf) -> Callable[[str], float]:
    """Return a parser for a finite number in the given inclusive range."""

    def parse(text: str) -> float:
        try:
            value = float(text)
        except ValueError:
            raise ArgumentTypeError(f"{text!r} is not a number") from None
        _check_range(text, value, minimum, maximum)
        return value

    return parse


def one_of(choices: Iterable[str]) -> Callable[[str], str]:
    """Return a parser that accepts only the given strings."""
    allowed = list(choices)

    def parse(text: str) -> str:
        if text not in allowed:
            raise ArgumentTypeError(f"{text!r} is not one of {', '.join(allowed)}")
        return text

    return parse


def list_of(parse_item: Callable[[str], T]) -> Callable[[str], list[T]]:
    """Return a parser for a comma-separated list."""
    return lambda text: [parse_item(item.strip()) for item in text.split(",")]


def system_or_checkout(systems: Sequence[System]) -> Callable[[str], System]:
    """Return a parser for the name of a system or the path of a gossipchat checkout."""
    by_name = {system.name: system for system in systems}

    def parse(text: str) -> System:
        if text in by_name:
            return by_name[text]
        path = text.removesuffix(NO_CHAT_SUFFIX) if WITHOUT_CHAT in systems else text
        if Path(path, ".venv", "bin").is_dir():
            return System.from_checkout(Path(path), has_chat=path == text)
        expected = " or ".join([*by_name, "a gossipchat checkout with a .venv"])
        raise ArgumentTypeError(f"{text!r} is not {expected}")

    return parse


def _check_range(text: str, value: float, minimum: float, maximum: float) -> None:
    if isfinite(value) and minimum <= value <= maximum:
        return
    if maximum == inf:
        raise ArgumentTypeError(f"{text} must be at least {minimum:g}")
    raise ArgumentTypeError(f"{text} must be between {minimum:g} and {maximum:g}")


def _name_suffix(text: str) -> str:
    if not text.replace("-", "").replace("_", "").isalnum():
        raise ArgumentTypeError(f"{text!r} may contain only letters, digits, - and _")
    return text


# --- Declaring options ----------------------------------------------------------------


def new_parser(description: str | None) -> ArgumentParser:
    """Create a parser whose help text keeps the line breaks of the description."""
    return ArgumentParser(
        description=description,
        epilog="Result files go to $BENCH_RESULTS, or else to build/bench.",
        formatter_class=RawDescriptionHelpFormatter,
    )


def add_mode(parser: ArgumentParser) -> None:
    """Add ``--sim`` and ``--real`` to a benchmark that supports both modes."""
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--sim", action="store_true", help="use the simulator (default)")
    mode.add_argument("--real", action="store_true", help="use real processes")


def add_only_mode(parser: ArgumentParser, flag: str) -> None:
    """
    Add a no-op ``--sim`` or ``--real`` flag to a benchmark that has only that mode.
    """
    parser.add_argument(
        flag, action="store_true", help="no effect; this benchmark has only one mode"
    )


def add_list(
    parser: ArgumentParser,
    flag: str,
    choices: Iterable[str],
    description: str,
    default: Iterable[str] | None = None,
) -> None:
    """
    Add an option that selects a subset of the choices. The default is all choices.
    """
    choices = list(choices)
    parser.add_argument(
        flag,
        type=list_of(one_of(choices)),
        default=choices if default is None else list(default),
        help=f"{description}; a comma-separated list of: {', '.join(choices)}",
    )


def add_systems(
    parser: ArgumentParser,
    others: Sequence[System] = (SERF, KINSHIP),
    *,
    allow_only: bool = False,
) -> None:
    """
    Add ``--with``, which selects the systems to compare with gossipchat.

    Args:
        parser: The parser to extend.
        others: The systems that the benchmark supports in addition to gossipchat.
        allow_only: Whether to add ``--only`` as well, which selects a single system.
    """
    checkout = f"CHECKOUT[{NO_CHAT_SUFFIX}]" if WITHOUT_CHAT in others else "CHECKOUT"
    parser.add_argument(
        "--with",
        dest="compare_with",
        type=system_or_checkout(others),
        metavar="|".join([*(system.name for system in others), checkout]),
        action="append",
        default=[],
        help="also measure this system or another gossipchat checkout (repeatable)",
    )
    if allow_only:
        parser.add_argument(
            "--only",
            type=system_or_checkout((GOSSIPCHAT, *others)),
            metavar="SYSTEM",
            action="append",
            help="measure only this system or checkout (repeatable)",
        )


def add_network(parser: ArgumentParser, *, allow_loopback: bool = True) -> None:
    """Add the options that select the network, optionally including ``--loopback``."""
    parser.add_argument(
        "--delay",
        type=number(0, 10_000),
        default=0.0,
        metavar="MS",
        help="one-way network delay between real members (default: none)",
    )
    parser.add_argument(
        "--jitter",
        type=number(0, 10_000),
        default=0.0,
        metavar="MS",
        help="maximum random deviation from the delay; packets are not reordered",
    )
    parser.add_argument(
        "--satellite",
        choices=["all", "one"],
        help="give all paths, or those of one member, a 640 ms round trip and 5%% loss",
    )
    if allow_loopback:
        parser.add_argument(
            "--loopback",
            action="store_true",
            help="run real members on loopback instead of in network namespaces",
        )


def add_name(parser: ArgumentParser) -> None:
    """Add ``--name``, which keeps a run from overwriting earlier results."""
    parser.add_argument(
        "--name", type=_name_suffix, help="suffix for the names of the result files"
    )


def add_json(parser: ArgumentParser) -> None:
    """Add ``--json``, which prints JSON instead of a table."""
    parser.add_argument(
        "--json", action="store_true", help="print JSON instead of a table"
    )


def add_sweep(parser: ArgumentParser, default_seeds: int | None = 5) -> None:
    """Add the options that select random seeds and run simulations in parallel."""
    parser.add_argument(
        "--seeds",
        type=integer(),
        default=default_seeds,
        help="number of runs per configuration, each with a different random seed",
    )
    parser.add_argument(
        "--first-seed", type=integer(0), default=0, help="first random seed to use"
    )
    parser.add_argument(
        "--workers",
        type=integer(),
        default=os.cpu_count(),
        help="number of simulator processes (default: one per CPU)",
    )
    parser.add_argument(
        "--dask",
        metavar="HOST:PORT",
        help="run the simulations on the Dask cluster with this scheduler; its workers"
        " need the repository root on their PYTHONPATH",
    )


# --- Reading options ------------------------------------------------------------------


def parse(parser: ArgumentParser, argv: Sequence[str] | None = None) -> Namespace:
    """Parse the command line, and exit with a usage error if the options conflict."""
    args = parser.parse_args(argv)
    given = vars(args)
    if "sim" in given and "real" in given:
        for name in ("only", "delay", "jitter", "satellite", "loopback"):
            require_real(parser, args, f"--{name}", is_given=bool(given.get(name)))
        require_real(parser, args, "--with", is_given=bool(given.get("compare_with")))
    if given.get("loopback") and given.get("delay"):
        parser.error("--delay cannot be used with --loopback")
    if given.get("satellite") and (given.get("loopback") or given.get("delay")):
        parser.error("--satellite cannot be used with --delay or --loopback")
    if given.get("jitter", 0.0) > given.get("delay", 0.0):
        parser.error("--jitter must not exceed --delay")
    if "compare_with" in given:
        _check_installed(parser, selected_systems(args))
    return args


def require_real(
    parser: ArgumentParser, args: Namespace, flag: str, *, is_given: bool
) -> None:
    """Exit with a usage error if an option that needs ``--real`` is used without it."""
    if is_given and not args.real:
        parser.error(f"{flag} requires --real")


def selected_systems(args: Namespace) -> list[System]:
    """Return the systems selected with ``--with`` or ``--only``."""
    systems = getattr(args, "only", None) or [GOSSIPCHAT, *args.compare_with]
    return list(dict.fromkeys(systems))


def selected_seeds(args: Namespace) -> range:
    """Return the random seeds selected with ``--seeds`` and ``--first-seed``."""
    return range(args.first_seed, args.first_seed + args.seeds)


def selected_network(args: Namespace) -> NetworkConfig:
    """Return the requested network, or loopback if namespaces are unavailable."""
    if args.satellite:
        return NetworkConfig.satellite(one_slow_host=args.satellite == "one")
    requested = NetworkConfig(delay_ms=args.delay, jitter_ms=args.jitter)
    if requested.delay_ms or "loopback" not in args:
        # Loopback is no substitute here. If namespaces are unavailable, creating the
        # network will report that.
        return requested
    if should_use_loopback(requested=args.loopback):
        return NetworkConfig(loopback=True)
    return requested


def name_suffix(args: Namespace) -> str:
    """Return the suffix that ``--name`` adds to result names."""
    return f"-{args.name}" if args.name else ""


def _check_installed(parser: ArgumentParser, systems: Sequence[System]) -> None:
    if SERF in systems and not shutil.which("serf"):
        parser.error("serf is not installed; run 'apt install serf'")
    if KINSHIP in systems and not find_spec("kinship"):
        parser.error("kinship is not installed; run 'make install-bench'")
