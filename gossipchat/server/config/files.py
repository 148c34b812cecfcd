"""Read and merge the files of ``--config``: TOML, and a Serf agent's JSON."""

import os
import tomllib
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from gossipchat.base.errors import RefusedError, UsageError
from gossipchat.base.system.text_input import check_nesting, read_text
from gossipchat.cluster.member.config.options import parse_path
from gossipchat.server.config.serf_config import SerfConfig
from gossipchat.server.config.settings import (
    KEYED_OPTIONS,
    OPTIONS,
    TABLES,
    NodeSettings,
)

_OPTIONS = {option.name: option for option in OPTIONS.values()}

_ALL_TABLES = (*KEYED_OPTIONS, *TABLES)
"""The names in a configuration file whose values must be tables."""


def read_config_files(
    paths: Sequence[Path],
    directory: Path,
    build: Callable[[Mapping[str, Any]], NodeSettings],
) -> NodeSettings:
    """
    Read configuration files and directories, and merge them in order.

    A later value replaces an earlier one. Lists are joined, and tables are merged.

    Args:
        paths: The values of ``--config``.
        directory: The working directory in which the node was started.
        build: Combines the merged options with those from other sources.

    Raises:
        UsageError: A file is invalid. The message names it.
    """
    options: dict[str, Any] = {}
    agent = SerfConfig(directory)
    has_agent = any(map(os.path.isdir, paths))
    for path in _list_files(paths):
        with _naming(path), open(path, "rb") as file:
            text = read_text(file, "the file")
            if _is_json(path, text):
                has_agent = True
                _merge(options, agent.add_file(text, path))
            else:
                _merge(options, _parse_toml(text, path))
    with _naming(*paths):
        if has_agent:
            return agent.apply(build(agent.complete_options(options)))
        return build(options)


@contextmanager
def _naming(*paths: Path) -> Iterator[None]:
    source = " ".join(f"--config {path}" for path in paths)
    try:
        yield
    except OSError as exc:
        raise UsageError(f"{source}: {exc.strerror}") from None
    except (RefusedError, UsageError) as exc:
        raise UsageError(f"{source}: {exc}") from None


def _list_files(paths: Sequence[Path]) -> Iterator[Path]:
    """Replace each directory with the files that an agent would read from it."""
    for path in paths:
        if not os.path.isdir(path):
            yield path
            continue
        with _naming(path):
            files = [each for each in sorted(path.iterdir()) if not each.is_dir()]
            json_files = [each for each in files if each.name.endswith(".json")]
            if not json_files and any(each.suffix == ".toml" for each in files):
                raise UsageError(
                    "only a Serf agent's *.json files are read from a directory; give"
                    " each TOML file a --config of its own"
                )
        yield from json_files


def _is_json(path: Path, text: str) -> bool:
    suffix = path.suffix.lower()
    # No TOML document starts with a brace.
    return suffix == ".json" or (suffix != ".toml" and text.lstrip().startswith("{"))


def _parse_toml(text: str, path: Path) -> dict[str, Any]:
    """Validate a file's names, and resolve its paths against its directory."""
    check_nesting(text, "the file")
    try:
        config = tomllib.loads(text)
    except ValueError as exc:
        raise UsageError(f"invalid TOML: {exc}") from None
    known_names = sorted({*_OPTIONS, *_ALL_TABLES})
    for name, value in config.items():
        if name not in known_names:
            raise UsageError(
                f"unknown setting {name}; expected one of {', '.join(known_names)}"
            )
        if name in _ALL_TABLES:
            if not isinstance(value, dict):
                raise UsageError(f"{name} must be a table, written as [{name}]")
        elif _OPTIONS[name].parse is parse_path and value and isinstance(value, str):
            config[name] = str(path.absolute().parent / os.path.expanduser(value))
    if not all(isinstance(value, str) for value in config.get("tag", {}).values()):
        raise UsageError("tag values must be strings in quotes")
    return config


def _merge(options: dict[str, Any], later: Mapping[str, Any]) -> None:
    for name, value in later.items():
        if name in _ALL_TABLES:
            options.setdefault(name, {}).update(value)
        elif _OPTIONS[name].is_repeatable:
            values = value if isinstance(value, list) else [value]
            options.setdefault(name, []).extend(values)
        else:
            options[name] = value
