"""Commands that generate and rotate the cluster key."""

from __future__ import annotations

import base64
import json
import os
import sys
from pathlib import Path

import click

from gossipchat.api import schema
from gossipchat.apps.cli.group import Section, command
from gossipchat.apps.cli.output import print_json, print_line, print_note
from gossipchat.apps.cli.parameters import data_option, json_option
from gossipchat.apps.cli.session import NodeSession, pass_session
from gossipchat.base.errors import RefusedError
from gossipchat.base.stability import Stable
from gossipchat.base.system.data_files import KEYRING_FILE
from gossipchat.base.system.platforms import (
    create_private_directory,
    open_private,
    sync_file,
)
from gossipchat.base.types import escape_invisible
from gossipchat.client.formatting import keys_table

KEY_BYTES = 32

INSTALL_WARNING = (
    "gossipchat: the new key was sent encrypted with the old one; if the old key was"
    " stolen, copy a new keyring to each host instead"
)


class NewKey(schema.Result, omit_defaults=True, frozen=True, kw_only=True):
    """A cluster key that has just been generated."""

    key: Stable[str | None] = None
    """The key in base64, unless it was written to a file."""
    keyring: Stable[str | None] = None
    """The path of that file."""


@command(
    Section.CLUSTER, example="gossipchat keygen --write", prints=NewKey, is_stable=True
)
@click.option(
    "--write",
    is_flag=True,
    help="Save the key to DIR/keyring.json instead of printing.",
)
@data_option
@json_option
def keygen(write: bool, data_dir: Path, as_json: bool) -> None:
    """
    Generate a new cluster key.

    An existing keyring is never overwritten. With --json, the command prints the `key`,
    or the path of the `keyring`.
    """
    key = base64.b64encode(os.urandom(KEY_BYTES)).decode("ascii")
    if write:
        path = data_dir / KEYRING_FILE
        _create_keyring(path, key)
        result = NewKey(keyring=str(path))
        text = (
            f"Created {path}. Copy it to every node in the cluster, and then restart"
            " any node that is running."
        )
    else:
        result = NewKey(key=key)
        text = key
    if as_json:
        print_json(result)
    else:
        print_line(text)


@command(
    Section.CLUSTER,
    example="gossipchat keys install - < new.key",
    prints=schema.KeysInfo,
    is_stable=True,
)
@click.argument("operation", type=click.Choice(["list", "install", "use", "remove"]))
@click.argument("key", required=False)
@pass_session
def keys(session: NodeSession, operation: str, key: str | None) -> None:
    """
    List or rotate the cluster keys on all members.

    To rotate the key, `install` the new one, `use` it, and then `remove` the old one.
    If KEY is -, it is read from standard input, which keeps it out of the process list.

    Rotation does not help if the key has been stolen, because the new key is sent
    encrypted with the old one. Copy a new keyring to each host instead.

    The exit status is 1 if a change does not reach every live member. Dead members are
    not asked, and are named in a warning. A team manages its own key, so its nodes
    refuse this command.
    """
    if operation == "list" and key is not None:
        raise click.UsageError("`keys list` does not take a KEY")
    if operation != "list" and key is None:
        raise click.UsageError(f"`keys {operation}` requires a KEY")
    if key == "-":
        key = sys.stdin.readline()

    request = schema.KeysRequest(operation=schema.KeyOperation(operation), key=key)
    result = session.client.request(request)
    session.print_result(result, "\n".join(keys_table(result)))
    if operation == "install":
        print(INSTALL_WARNING, file=sys.stderr)
    if operation != "list":
        _warn_about_dead_members(session)
    failures = [
        f"{escape_invisible(name)}: {error}" for name, error in result.errors.items()
    ]
    if failures and operation == "list":
        print_note(f"the list may be incomplete: {'; '.join(failures)}")
    elif failures:
        raise RefusedError(
            f"`keys {operation}` failed on some members: {'; '.join(failures)};"
            " check `gossipchat keys list` and try again"
        )


def _create_keyring(path: Path, key: str) -> None:
    """Write a keyring that only its owner can read, unless the file already exists."""
    try:
        create_private_directory(path.parent)
        with open(path, "x", encoding="ascii", opener=open_private) as file:
            file.write(json.dumps([key]) + "\n")
            # After a power cut, an empty keyring would keep the node from starting.
            file.flush()
            sync_file(file.fileno())
    except FileExistsError:
        raise RefusedError(
            f"{path} already exists, and replacing it would lock this node out of its"
            " cluster; move the file away first if you are sure"
        ) from None
    except OSError as exc:
        raise RefusedError(f"cannot write {path}: {exc.strerror}") from None


def _warn_about_dead_members(session: NodeSession) -> None:
    dead = session.client.request(schema.StatusRequest()).unreachable
    if dead:
        names = ", ".join(map(escape_invisible, dead))
        print_note(
            f"these members are dead and were not asked: {names}; one that"
            " lacks the new key will need a copy of the keyring once the old key is"
            " removed",
        )
