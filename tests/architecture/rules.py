"""
The import rules described in docs/explanation/architecture.md.

Each rule takes parsed source files and yields one message per violation.
"""

import ast
import sys
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

ROOT = Path(__file__).parents[2]

LAYERS = (
    ("types", "errors", "memory", "token_bucket"),
    ("status",),
    ("wire", "log"),
    ("identity",),
    ("effects",),
    ("files",),
    ("membership", "replication", "chat", "team"),
    ("routing", "admission"),
    ("peer",),
    ("team_peer",),
    ("system",),
    ("store",),
    ("net",),
    ("node",),
    ("api",),
    ("cluster", "frontends", "client"),
    ("tap",),
    ("cli", "tui", "demo"),
)
"""The components of the package (its direct children), from the lowest layer up."""

LAYER_OF = {name: layer for layer, names in enumerate(LAYERS) for name in names}

SHARED = (
    "gossipchat.types",
    "gossipchat.errors",
    "gossipchat.memory",
    "gossipchat.status",
    "gossipchat.__version__",
)
"""Modules that every component may import."""

SHARED_BY_SERVERS = (
    "gossipchat.frontends.admission",
    "gossipchat.frontends.http",
    "gossipchat.frontends.tls",
)
"""The limits on anonymous clients, which every server for clients applies."""

PLATFORMS = "gossipchat.system.platforms"

SCHEMA = "gossipchat.api.requests"

SCHEMA_VALUES = (
    "gossipchat.chat.model.bodies",
    "gossipchat.chat.model.conversation",
    "gossipchat.chat.model.conversation_info",
    "gossipchat.chat.model.file_status",
    "gossipchat.chat.model.replies",
    "gossipchat.chat.model.spans",
    "gossipchat.identity.person",
    "gossipchat.team.admission_mode",
)
"""The plain values of the chat model. Apart from ``SHARED``, they are all that the
schema may import, so that clients can load it without Twisted or the node."""

API_TYPES = (SCHEMA, "gossipchat.api.schema", *SCHEMA_VALUES)
"""What a program needs to build requests and to render their results."""

RESTRICTED_IMPORTS = {
    "client": (
        "gossipchat.api.handshake",
        "gossipchat.api.protocol",
        "gossipchat.system.locks",
        *API_TYPES,
    ),
    "tui": ("gossipchat.client", "gossipchat.api.slash.lookalikes", *API_TYPES),
    "demo": (
        "gossipchat.client",
        *API_TYPES,
        # The demo partitions its nodes by filtering their datagrams.
        "gossipchat.net.transport.UdpPort",
    ),
    "cli": (
        *API_TYPES,
        # `gossipchat say` refuses text that looks like /msg.
        "gossipchat.api.slash.lookalikes",
        "gossipchat.client",
        "gossipchat.tui",
        "gossipchat.demo",
        # `gossipchat node` runs the twistd plugin.
        "gossipchat.tap",
        "gossipchat.system.signals",
        # `gossipchat account` edits a file, so it works while the node is stopped.
        "gossipchat.node.people.preferences.Accounts",
    ),
}
"""Components that may import only the listed names and ``platforms``, instead of every
lower layer."""

SANS_IO = {name for name, layer in LAYER_OF.items() if layer <= LAYER_OF["team_peer"]}
SANS_IO.add("testbed")

SANS_IO_DEPENDENCIES = {
    *("gossipchat", "testbed"),
    *("cryptography", "msgpack", "msgspec", "nacl", "re2"),
    *("linkify_it", "markdown_it"),
}
"""Packages outside the standard library that sans-I/O code may import."""

IO_MODULES = {
    *("asyncio", "asyncore", "concurrent", "ctypes", "datetime", "fcntl", "getpass"),
    *("glob", "io", "locale", "logging", "mmap", "multiprocessing", "os", "pathlib"),
    *("platform", "queue", "sched", "secrets", "select", "selectors", "shutil"),
    *("signal", "socket", "socketserver", "sqlite3", "ssl", "subprocess", "sys"),
    *("tempfile", "threading", "time", "urllib", "uuid", "warnings", "_thread"),
}
"""Standard modules that expose clocks, files, sockets, the host or randomness."""

IO_BUILTINS = {"open", "print", "input", "exec", "eval", "__import__"}

GLOBAL_REACTOR = "twisted.internet.reactor"


@dataclass(frozen=True)
class Source:
    """A Python file. The path is relative to the repository root."""

    path: str
    text: str

    @cached_property
    def tree(self) -> ast.Module:
        return ast.parse(self.text, self.path)

    @property
    def module(self) -> str:
        """The dotted module name."""
        return self.path.removesuffix(".py").removesuffix("/__init__").replace("/", ".")

    @property
    def component(self) -> str:
        return component_of(self.module)

    @cached_property
    def imports(self) -> list[tuple[int, str]]:
        """
        The line number and dotted name of every import.

        Imports inside functions and ``TYPE_CHECKING`` blocks are included.
        """
        imports = []
        for node in ast.walk(self.tree):
            if isinstance(node, ast.Import):
                imports += [(node.lineno, alias.name) for alias in node.names]
            elif isinstance(node, ast.ImportFrom):
                base = self._absolute_module(node)
                imports += [(node.lineno, f"{base}.{item.name}") for item in node.names]
        return imports

    def _absolute_module(self, node: ast.ImportFrom) -> str:
        parts = self.path.split("/")[: -node.level] if node.level else []
        if node.module:
            parts.append(node.module)
        return ".".join(parts)


def read_sources(directory: str) -> list[Source]:
    """Read every Python file in a directory of the repository, recursively."""
    return [
        Source(path=str(path.relative_to(ROOT)), text=path.read_text("utf-8"))
        for path in sorted((ROOT / directory).rglob("*.py"))
    ]


def component_of(name: str) -> str:
    """
    Return the component that a module belongs to.

    For example, ``gossipchat.wire.frames`` belongs to ``wire``. A module outside
    gossipchat belongs to its top-level package.
    """
    return name.removeprefix("gossipchat.").partition(".")[0]


def is_within(name: str, module: str) -> bool:
    """Return whether a dotted name refers to the module or to something inside it."""
    return name == module or name.startswith(module + ".")


def layer_violations(source: Source) -> Iterator[str]:
    """Report imports of a higher layer, or of another component in the same layer."""
    if source.module == "gossipchat":
        return  # The package root only re-exports the library.
    if source.component not in LAYER_OF:
        yield f"{source.path}: {source.component!r} is not assigned to a layer"
        return
    for line, name in source.imports:
        if is_within(source.module, SCHEMA):
            is_allowed = _may_schema_import(name)
        else:
            is_allowed = not is_within(name, "gossipchat") or _may_import(source, name)
        if not is_allowed:
            yield f"{source.path}:{line}: must not import {name}"


def _may_schema_import(name: str) -> bool:
    if name.partition(".")[0] in sys.stdlib_module_names:
        return True
    return any(is_within(name, module) for module in ("msgspec", *API_TYPES, *SHARED))


def _may_import(source: Source, name: str) -> bool:
    if source.component == "frontends" and any(
        is_within(name, module)
        for module in (*SHARED_BY_SERVERS, "gossipchat.frontends.listening")
    ):
        return True
    # Frontends are independent of each other, so each counts as a component.
    depth = 3 if source.component == "frontends" else 2
    own_package = ".".join(source.module.split(".")[:depth])
    if any(is_within(name, module) for module in (own_package, *SHARED)):
        return True
    if source.component in RESTRICTED_IMPORTS:
        allowed = (*RESTRICTED_IMPORTS[source.component], PLATFORMS)
        return any(is_within(name, module) for module in allowed)
    imported = component_of(name)
    return imported in LAYER_OF and LAYER_OF[imported] < LAYER_OF[source.component]


def find_import_cycle(sources: Iterable[Source]) -> list[str]:
    """Return the modules in one import cycle, or an empty list if there is none."""
    by_module = {source.module: source for source in sources}
    graph: dict[str, set[str]] = {}
    for module, source in by_module.items():
        graph[module] = set()
        for _, name in source.imports:
            # The version is read from a file; it does not load the library.
            if name == "gossipchat.__version__":
                continue
            imported = name if name in by_module else name.rpartition(".")[0]
            if imported in by_module and imported != module:
                graph[module].add(imported)
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as exc:
        return sorted(set(exc.args[1]))
    return []


def io_violations(source: Source) -> Iterator[str]:
    """Report imports and calls that would give sans-I/O code access to the host."""
    if source.component not in SANS_IO:
        return
    for line, name in source.imports:
        if not _is_sans_io(name):
            yield f"{source.path}:{line}: sans-I/O code must not import {name}"
    for node in ast.walk(source.tree):
        if isinstance(node, ast.Call):
            # Key classes have a generate() method that uses the system's randomness.
            name = ast.unparse(node.func)
            if name in IO_BUILTINS or name.endswith(".generate"):
                yield f"{source.path}:{node.lineno}: sans-I/O code must not call {name}"


def _is_sans_io(name: str) -> bool:
    package = name.partition(".")[0]
    if package == "random":
        return name == "random.Random"
    if package in sys.stdlib_module_names:
        return package not in IO_MODULES
    return package in SANS_IO_DEPENDENCIES


def reactor_violations(source: Source) -> Iterator[str]:
    """Report uses of the global reactor in layers that must take it as an argument."""
    if LAYER_OF.get(source.component, 0) >= LAYER_OF["node"]:
        return
    for line, name in source.imports:
        if is_within(name, GLOBAL_REACTOR):
            yield f"{source.path}:{line}: must not import the global reactor"


def duplicate_class_names(sources: Iterable[Source]) -> Iterator[str]:
    """Report public classes that share a name, which makes them hard to search for."""
    first_path: dict[str, str] = {}
    for source in sources:
        if is_within(source.module, SCHEMA):
            continue  # These names follow the wire, and are written as ``schema.NAME``.
        for node in source.tree.body:
            if isinstance(node, ast.ClassDef) and not node.name.startswith("_"):
                path = first_path.setdefault(node.name, source.path)
                if path != source.path:
                    yield f"{node.name} is defined in both {path} and {source.path}"
