"""
Who may import what: the layers of docs/explanation/architecture.md, and what pure code is.

Each rule is a function that takes a source file and yields its complaints.
"""

import ast
import sys
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

ROOT = Path(__file__).parents[2]

LAYERS = (
    "types errors",
    "wire log",
    "effects",
    "membership replication chat",
    "peer",
    "store sim",
    "net",
    "node",
    "api",
    "cluster frontends client cli tui demo",
    "tap __main__",
)
"""The lowest first. A part is a folder or a file right in the package."""

LAYER = {part: n for n, parts in enumerate(LAYERS) for part in parts.split()}
LOWEST = 0

PURE = {part for part in LAYER if LAYER[part] <= LAYER["peer"]} | {"sim"}
PURE_OUTSIDERS = {"cryptography", "msgpack", "msgspec", "nacl", "re2"}
"""What pure parts may import that is not Python's."""

IMPURE = {
    *("asyncio", "asyncore", "concurrent", "ctypes", "datetime", "fcntl", "getpass"),
    *("glob", "io", "locale", "logging", "mmap", "multiprocessing", "os", "pathlib"),
    *("platform", "queue", "sched", "secrets", "select", "selectors", "shutil"),
    *("signal", "socket", "socketserver", "sqlite3", "ssl", "subprocess", "sys"),
    *("tempfile", "threading", "time", "urllib", "uuid", "warnings", "_thread"),
}
"""Python's own modules that know a clock, a file, a socket, the machine or chance."""

IMPURE_CALLS = {"open", "print", "input", "exec", "eval", "__import__"}

REACTOR = "twisted.internet.reactor"
CLIENT = (
    "gossipchat.client.connection",
    "gossipchat.client.formatting",
    "gossipchat.node.user_files.Accounts",
)
"""All of gossipchat that the programs (``PROGRAMS``) may import: what asks a node, and
a file that needs none."""
PROGRAMS = ("cli", "tui", "demo")
NODE_API = "gossipchat.node.api"
"""All of the node that a face, or the lines that faces share, may import."""


@dataclass(frozen=True)
class Source:
    """A Python file: its path from the root, with slashes, and its text."""

    path: str
    text: str

    @cached_property
    def tree(self) -> ast.Module:
        return ast.parse(self.text, self.path)

    @property
    def part(self) -> str:
        """``wire`` for all of gossipchat/wire, ``types`` for gossipchat/types.py."""
        return self.path.removesuffix(".py").split("/")[1]

    @cached_property
    def imports(self) -> list[tuple[int, str]]:
        """Line and dotted name of all that is imported, inside functions too."""
        found = []
        for node in ast.walk(self.tree):
            if isinstance(node, ast.Import):
                found += [(node.lineno, alias.name) for alias in node.names]
            elif isinstance(node, ast.ImportFrom):
                above = self.path.split("/")[: -node.level] if node.level else []
                base = ".".join([*above, *([node.module] if node.module else [])])
                found += [(node.lineno, f"{base}.{each.name}") for each in node.names]
        return found


def read(folder: str) -> list[Source]:
    """Every Python file below *folder*, a path from the root."""
    paths = sorted((ROOT / folder).rglob("*.py"))
    return [
        Source(str(path.relative_to(ROOT)), path.read_text("utf-8")) for path in paths
    ]


def within(name: str, module: str) -> bool:
    """Whether *name* is *module* or something in it."""
    return name == module or name.startswith(module + ".")


def import_complaints(source: Source) -> Iterator[str]:
    """An import stays in its part or goes to a lower layer, never to one beside it."""
    if source.path == "gossipchat/__init__.py":
        return  # names, lazily, what embedding programs import
    if source.part not in LAYER:
        yield f"{source.path}: {source.part!r} has no layer"
        return
    for line, name in source.imports:
        if not within(name, "gossipchat") or name == "gossipchat.__version__":
            continue
        if not _may_import(source, name):
            yield f"{source.path}, line {line}: must not import {name}"


def _may_import(source: Source, name: str) -> bool:
    own, part = source.part, f"{name}.".split(".")[1]
    if part not in LAYER:
        return False
    if LAYER[part] == LOWEST:
        return True
    if own in PROGRAMS:
        asks_a_node = any(within(name, module) for module in CLIENT)
        return part == own or asks_a_node or (own == "cli" and part in PROGRAMS)
    if own == "api":
        return part == own or within(name, NODE_API)
    if own == "frontends":
        face = ".".join(source.path.removesuffix(".py").split("/")[:3])
        return within(name, face) or part == "api" or within(name, NODE_API)
    return part == own or LAYER[part] < LAYER[own]


def purity_complaints(source: Source) -> Iterator[str]:
    """
    Pure code knows no Twisted, clock, socket or file, and is handed its random
    numbers. Below the node, reactor and clock are arguments.
    """
    pure = source.part in PURE
    for line, name in source.imports:
        if pure and not _is_pure(name):
            yield f"{source.path}, line {line}: is pure, yet imports {name}"
        elif within(name, REACTOR) and LAYER.get(source.part, 0) < LAYER["node"]:
            yield f"{source.path}, line {line}: takes the global reactor"
    for call in ast.walk(source.tree):
        if pure and isinstance(call, ast.Call):
            # Built-ins by bare names, for a link may be opened; and KEY.generate().
            name = ast.unparse(call.func)
            if name in IMPURE_CALLS or name.endswith(".generate"):
                yield f"{source.path}, line {call.lineno}: is pure, yet calls {name}()"


def _is_pure(name: str) -> bool:
    top = name.partition(".")[0]
    if top == "random":
        return name == "random.Random"
    if top in sys.stdlib_module_names:
        return top not in IMPURE
    return top in {"gossipchat", "tests"} | PURE_OUTSIDERS


def names_used_twice(sources: Iterable[Source]) -> Iterator[str]:
    """A public class is the only one of its name: a search for it finds one thing."""
    first: dict[str, str] = {}
    for source in sources:
        for node in source.tree.body:
            if isinstance(node, ast.ClassDef) and not node.name.startswith("_"):
                where = first.setdefault(node.name, source.path)
                if where != source.path:
                    yield f"{node.name} is in {where} and in {source.path}"
