"""``gossipchat node``, which is equivalent to ``twistd -n --pidfile= gossipchat``."""

from collections.abc import Sequence
from typing import Any

from gossipchat.base.errors import RefusedError, UsageError
from gossipchat.base.system.platforms import IS_WINDOWS


def run_node(args: Sequence[str]) -> None:
    """
    Run a node in the foreground with twistd's application runner, until it stops.

    Args:
        args: The node's command-line options.

    Raises:
        UsageError: The options are invalid.
        RefusedError: The options are valid, but a configuration file is not.
        SystemExit: The node could not start, and has reported why.
    """
    # Every command imports this module, but only those that run a node need Twisted.
    from twisted.scripts.twistd import runApp

    runApp(_parse_options(args))


def authority_awaiting_consent(args: Sequence[str]) -> str | None:
    """
    Return a server's ACME directory, if its terms are neither accepted nor declined.

    Invalid options raise the same errors as in ``run_node``.
    """
    settings = _parse_options(args).subOptions.settings
    is_undecided = settings.wants_certificate and not settings.accept_terms
    return settings.acme_directory if is_undecided else None


def options_for_restart(args: Sequence[str]) -> tuple[str, ...]:
    """Validate options as ``run_node`` does, and make their paths absolute."""
    from gossipchat.tap import require_keys

    settings = _parse_options(args).subOptions.settings
    require_keys(settings)
    return tuple(settings.command_line)


def _parse_options(args: Sequence[str]) -> Any:
    from twisted.application.service import ServiceMaker
    from twisted.python import usage
    from twisted.scripts.twistd import ServerOptions  # type: ignore[attr-defined]

    from gossipchat.server.daemon.command_line import NodeOptions

    plugin = ServiceMaker(
        "gossipchat", "gossipchat.tap", "Run a gossipchat node.", "gossipchat"
    )

    class TwistdOptions(ServerOptions):
        """
        twistd's options, with gossipchat as the only plugin.

        Searching for plugins would import every one that is installed, and would log
        errors wherever Twisted's plugin cache is not writable.
        """

        subCommands = [(plugin.tapname, None, NodeOptions, plugin.description)]  # noqa: N815, RUF012
        loadedPlugins = {plugin.tapname: plugin}  # noqa: N815, RUF012

    options = TwistdOptions()  # type: ignore[no-untyped-call]
    # On Windows, twistd has no PID file and always stays in the foreground.
    foreground = [] if IS_WINDOWS else ["--nodaemon", "--pidfile="]
    try:
        options.parseOptions([*foreground, plugin.tapname, *args])  # type: ignore[no-untyped-call]
    except usage.UsageError as exc:
        if isinstance(exc, RefusedError):
            raise RefusedError(str(exc)) from None
        raise UsageError(f"{exc}; see `gossipchat node --help`") from None
    return options
