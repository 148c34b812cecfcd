"""Answer `!disk` in #alerts. Pass a data directory, and a file for the position."""

import os
import shutil
import socket
import sys
from pathlib import Path

from gossipchat import NodeStoppedError, PositionError, RefusedError, UsageError
from gossipchat.api import schema
from gossipchat.client import Client, connect

data_dir = Path(sys.argv[1])
position_file = Path(sys.argv[2])


def follow(client: Client, position: str | None) -> None:
    """Handle the messages after a position, or from now on."""
    since = None if position else client.latest_message_number()
    print("Listening.", flush=True)
    # Following every room keeps the position current while #alerts is quiet.
    tail = schema.TailRequest(position=position, since=since, follow=True)
    for message in client.stream(tail):
        is_command = message.kind is schema.MessageKind.SAY and message.text == "!disk"
        if is_command and message.room == "#alerts":
            answer(client, message)
        save_position(message.position)


def answer(client: Client, command: schema.Message) -> None:
    """Reply to a command, or skip it if the node refuses the reply."""
    gigabytes = shutil.disk_usage(data_dir).free / 1e9
    text = f"{socket.gethostname()} has {gigabytes:.1f} GB free"
    try:
        client.request(schema.ReplyRequest(target=command.id, text=text, nick="disk"))
    except NodeStoppedError:
        raise  # The next run answers the command.
    except (RefusedError, UsageError) as error:
        # The room may have been archived since, and every run would fail again.
        print(f"Skipped a command: {error}", flush=True)


def save_position(position: str) -> None:
    """Sync, and replace the file in one step, so that a power cut cannot empty it."""
    unfinished = position_file.with_suffix(".new")
    with unfinished.open("w") as file:
        file.write(position)
        file.flush()
        os.fsync(file.fileno())
    unfinished.replace(position_file)


with connect(data_dir) as client:
    try:
        follow(client, position_file.read_text() if position_file.exists() else None)
    except PositionError as error:
        print(f"Commands may have been missed: {error}", flush=True)
        follow(client, position=None)
