"""
The page that `man gossipchat` shows, made from the help of the commands. setup.py puts
it into each package; to read it now:

    python scripts/man_page.py | man -l -
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))  # where a package is built

import click

from gossipchat.cli.commands import DATA_HELP, JSON_HELP, gossipchat
from gossipchat.cli.examples import EXAMPLES
from gossipchat.client.connection import default_data_dir

HEAD = r"""
.TH GOSSIPCHAT 1
.SH NAME
gossipchat \- chat and cluster membership without a server
.SH SYNOPSIS
.B gossipchat
.I COMMAND
[OPTIONS] [ARGUMENTS]
.SH DESCRIPTION
"""

FOOT = r"""
.SH EXIT STATUS
0: done. 1: refused or failed; one line on standard error says what, why, and what to
do. 2: wrong usage. 130: Ctrl\-C.
.SH ENVIRONMENT
.TP
.B XDG_DATA_HOME
The default data directory is gossipchat/ in it.
.TP
.B NO_COLOR
Keeps colours out of the terminal.
"""

COMMON = ("--data DIR", "--json", "--help")
"""Options that are explained once."""


def page() -> str:
    """The whole page, as troff."""
    parts = [HEAD, *_paragraphs(gossipchat.help or "")]
    parts += [".SH COMMON OPTIONS"]
    parts += [f".TP\n.B \\-\\-data DIR\n{_plain(DATA_HELP)}"]
    parts += [f".TP\n.B \\-\\-json\n{_plain(JSON_HELP)}", ".SH COMMANDS"]
    for name in sorted(gossipchat.commands):
        parts += _command(name, gossipchat.commands[name])
    home = _plain(str(default_data_dir()))
    text = "\n".join([*parts, FOOT]).replace(home, "~/.local/share/gossipchat")
    return re.sub(r"\n{2,}", "\n", text).lstrip("\n")


def _command(name: str, command: click.Command) -> Iterator[str]:
    context = click.Context(command, info_name=f"gossipchat {name}")
    yield f'.SS "{_plain(" ".join([name, *command.collect_usage_pieces(context)]))}"'
    yield from _paragraphs(command.help or "")
    for parameter in command.get_params(context):
        record = parameter.get_help_record(context)
        if record is not None and record[1] and record[0] not in COMMON:
            yield f".TP\n.B {_plain(record[0])}\n{_plain(' '.join(record[1].split()))}"
    if name in EXAMPLES:
        yield f".PP\n.nf\n.RS\n{_plain(EXAMPLES[name])}\n.RE\n.fi"


def _paragraphs(text: str) -> Iterator[str]:
    for paragraph in text.split("\n\n"):
        yield f".PP\n{_plain(' '.join(paragraph.split()))}"


def _plain(text: str) -> str:
    """*text* as it stands: troff takes some of it for commands."""
    text = text.replace("\\", r"\e").replace("-", r"\-").replace('"', r"\(dq")
    return rf"\&{text}" if text[:1] in (".", "'") else text


if __name__ == "__main__":
    print(page(), end="")
