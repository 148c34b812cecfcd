"""
Where the command `gossipchat` begins, and what its exit statuses say.

Everything else is imported late: Ctrl-C is no traceback, however early it comes.
"""

import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

DONE, REFUSED, WRONG_USAGE, INTERRUPTED = 0, 1, 2, 130


def main() -> None:
    """Run the command of ``sys.argv`` and end the process."""
    try:
        _replace_closed_streams()
        status = run(sys.argv[1:])
        sys.stdout.flush()
    except KeyboardInterrupt:
        status = INTERRUPTED
    except BrokenPipeError:
        _write_no_more()
        status = DONE
    except OSError as problem:
        why = problem.strerror
        print(f"gossipchat: input or output fails: {why}", file=sys.stderr)
        _write_no_more()
        status = REFUSED
    sys.exit(status)


def _replace_closed_streams() -> None:
    """
    Have /dev/null in the place of each standard stream that was closed: the next file
    that is opened would take its number, and what is printed would be written into it.
    """
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            descriptor = os.open(os.devnull, os.O_RDWR)  # the lowest that is free
            os.set_inheritable(descriptor, True)  # for a node that `chat` starts
            setattr(sys, name, os.fdopen(descriptor, mode))


def _write_no_more() -> None:
    """Nobody reads us any more, nor shall Python's last flush complain."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def run(words: Sequence[str]) -> int:
    """The exit status of the command *words*; errors are one line on stderr."""
    with _uninterrupted():
        from gossipchat.cli.node import run_node
        from gossipchat.errors import GossipChatError, RefusedError, UsageError

    for stream in (sys.stdout, sys.stderr):  # what their encoding lacks ends nothing
        if reconfigure := getattr(stream, "reconfigure", None):
            reconfigure(errors="backslashreplace")
    try:
        if not words or words[0] != "node":
            return _run_command(words)
        run_node(words[1:])  # the other commands would stay in its memory
    except GossipChatError as problem:
        _complain(f"gossipchat: {problem}")
        asked_wrongly = isinstance(problem, UsageError)
        return (
            WRONG_USAGE
            if asked_wrongly and not isinstance(problem, RefusedError)
            else 1
        )
    return DONE


def _run_command(words: Sequence[str]) -> int:
    with _uninterrupted():
        import click

        from gossipchat.cli.commands import gossipchat
        from gossipchat.cli.completion import answer_shell

    if (status := answer_shell(gossipchat)) is not None:
        return status
    try:
        with gossipchat.make_context("gossipchat", list(words)) as context:
            gossipchat.invoke(context)
    except click.exceptions.Exit as end:
        return end.exit_code
    except click.ClickException as mistake:
        context_of = getattr(mistake, "ctx", None)
        where = context_of.command_path if context_of else "gossipchat"
        what = " ".join(mistake.format_message().split()).rstrip(".")
        _complain(f"{where}: {what}; see `{where} --help`")
        return mistake.exit_code
    return DONE


def _complain(line: str) -> None:
    from gossipchat.client.formatting import escape_controls

    print(escape_controls(line), file=sys.stderr)


@contextmanager
def _uninterrupted() -> Iterator[None]:
    """Ctrl-C waits: Python drops an exception that comes while an import cleans up."""
    import signal

    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    yield
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})
