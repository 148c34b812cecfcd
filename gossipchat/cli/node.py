"""
`gossipchat node`: what `twistd -n gossipchat` does, with less to import.

Imports are nine tenths of a node's start, and most of its memory. So this command does
without click and twistd, and puts off what libraries import and a node hardly ever
uses. ``bench/startup.py`` says what each import costs.
"""

import gc
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from types import ModuleType
from typing import Any

from gossipchat.errors import RefusedError, UsageError

LAZY = {
    "calendar": (),
    "ctypes": ("WinError",),
    "email.utils": ("parseaddr",),
    "html": ("escape",),
    "http.cookiejar": (),
    "pickle": (),
    "sqlite3": (),
    "twisted.internet.ssl": (),
    "twisted.persisted.sob": (),
    "twisted.python.modules": ("getModule",),
}
"""Modules that are imported when they are first used, and those of their functions that
somebody imports by name."""


def run_node(words: Sequence[str]) -> None:
    """
    Run the node of the options *words* until it ends. Raises UsageError when they are
    wrong, SystemExit with a sentence when it can't start.
    """
    with light_imports():
        _import_twisted_without_asyncio()
        from twisted.application.service import IServiceCollection, MultiService
        from twisted.logger import ILogObserver, globalLogBeginner, textFileLogObserver
        from twisted.python import usage
        from twisted.python.components import Componentized

        plugin = import_module("gossipchat.tap")  # by its name, as twistd does

    options = plugin.Options()
    try:
        options.parseOptions(words)
    except usage.UsageError as mistake:
        if isinstance(mistake, RefusedError):  # what was typed is right
            raise RefusedError(str(mistake)) from None
        raise UsageError(f"{mistake}; see `gossipchat node --help`") from None
    service = plugin.makeService(options)
    reactor = import_module("twisted.internet.reactor")
    application = Componentized()
    application.setComponent(IServiceCollection, MultiService())
    application.setComponent(ILogObserver, textFileLogObserver(sys.stdout))
    service.setServiceParent(application)
    globalLogBeginner.beginLoggingTo([ILogObserver(application)])
    service.startService()
    reactor.addSystemEventTrigger("before", "shutdown", service.stopService)
    reactor.run()


@contextmanager
def light_imports() -> Iterator[None]:
    """
    Whoever imports a module of ``LAZY`` meanwhile gets a ``LazyModule``.

    And what is made meanwhile stays as long as the process, so nobody looks through it
    for garbage: neither now, which is a tenth of what a start costs, nor in each of the
    collections to come, which stop the whole node.
    """
    gc.disable()
    for name, functions in LAZY.items():
        package, _, last = name.rpartition(".")
        parent = import_module(package) if package else None
        if name not in sys.modules:
            sys.modules[name] = LazyModule(name, functions)
            if parent is not None:
                setattr(parent, last, sys.modules[name])
    try:
        yield
    finally:
        for name in LAZY:
            _withdraw(name)
        gc.freeze()
        gc.enable()


class LazyModule(ModuleType):
    """
    Imports the module *name* when one of its *functions* is called, or anything else of
    it is looked at. (With importlib's LazyLoader, ``import`` itself is such a look.)
    """

    def __init__(self, name: str, functions: Sequence[str]) -> None:
        super().__init__(name)
        if functions and (spec := find_spec(name)):  # `from … import …` looks at it
            self.__path__ = spec.submodule_search_locations or []
        for function in functions:
            setattr(self, function, partial(self._call, function))

    def __getattr__(self, name: str) -> Any:
        _withdraw(self.__name__)
        found = getattr(import_module(self.__name__), name)
        setattr(self, name, found)
        return found

    def _call(self, function: str, /, *args: object, **named: object) -> Any:
        return self.__getattr__(function)(*args, **named)


def _withdraw(name: str) -> None:
    if isinstance(sys.modules.get(name), LazyModule):
        del sys.modules[name]


def _import_twisted_without_asyncio() -> None:
    """
    Twisted's ``defer`` imports asyncio, and with it ``ssl`` (4 MB, 40 ms), for two
    annotations and ``iscoroutine``. No loop of asyncio runs in this process.
    """
    from inspect import iscoroutine

    asyncio: Any = LazyModule("asyncio", ("AbstractEventLoop", "Future"))
    asyncio.iscoroutine = iscoroutine
    sys.modules.setdefault("asyncio", asyncio)
    try:
        import_module("twisted.internet.defer")
    except Exception:  # another version of Twisted, which wants more of it
        return
    finally:
        _withdraw("asyncio")
