"""Connect a command to the running node, and print results as text or JSON."""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from msgspec import Struct

from gossipchat.cli.output import print_json, print_wrapped
from gossipchat.cli.parameters import data_option, json_option
from gossipchat.client.connection import Client, JsonObject, connect
from gossipchat.client.formatting import escape_controls
from gossipchat.errors import NodeStoppedError

ItemFilter = Callable[[JsonObject], bool]


class Session(Struct, frozen=True):
    """A command's connection to the node, together with its output format."""

    client: Client
    as_json: bool

    def print_result(self, result: JsonObject, text: str | None) -> None:
        """Print ``result`` in JSON mode, or ``text`` (if there is any) in text mode."""
        if self.as_json:
            print_json(result)
        elif text is not None:
            print_wrapped(text)

    def print_stream(
        self,
        request: str,
        format_item: Callable[[JsonObject], str | None],
        include: ItemFilter | None = None,
        **fields: object,
    ) -> None:
        """
        Send a streaming request, and print each item as it arrives.

        If the request has ``follow`` set and the node stops, this waits for the node to
        restart and then resumes.

        Args:
            request: The name of the request.
            format_item: Converts an item to text, or returns None to hide it.
            include: Selects the items to print. The default is all of them.
            **fields: The fields of the request.
        """
        while True:
            try:
                for item in filter(include, self.client.stream(request, **fields)):
                    self.print_result(item, format_item(item))
                    if request == "tail":
                        fields["since"] = item["n"]  # Resume from here after a restart.
                return
            except NodeStoppedError as exc:
                if not fields.get("follow"):
                    raise
                print(f"gossipchat: {escape_controls(str(exc))}", file=sys.stderr)
                self.client.wait_for_node()

    def print_table(
        self,
        request: str,
        format_table: Callable[[list[JsonObject]], list[str]],
        include: ItemFilter | None = None,
    ) -> None:
        """Send a streaming request, and print all of its items as one table."""
        items = list(filter(include, self.client.stream(request)))
        if self.as_json:
            for item in items:
                print_json(item)
        else:
            for line in format_table(items):
                print_wrapped(line)


def pass_session(function: Callable[..., None]) -> Callable[..., None]:
    """
    Decorate a command that needs a running node.

    The command gains the ``--data`` and ``--json`` options, and receives a ``Session``
    as its first argument.
    """

    @functools.wraps(function)
    def run_with_session(data_dir: Path, as_json: bool, **parameters: Any) -> None:
        with connect(data_dir) as client:
            client.output_fd = sys.stdout.fileno()
            function(Session(client=client, as_json=as_json), **parameters)

    return data_option(json_option(run_with_session))
