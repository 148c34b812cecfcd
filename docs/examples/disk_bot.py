"""Answer `!disk` in #alerts. Pass a data directory, and a file for the position."""

import os
import shutil
import socket
import sys
from pathlib import Path

from gossipchat.api import schema
from gossipchat.client import connect

data_dir = Path(sys.argv[1])
position_file = Path(sys.argv[2])

with connect(data_dir) as client:
    position = position_file.read_text() if position_file.exists() else None
    since = None if position else client.latest_message_number()
    print("Listening.", flush=True)
    # Following every room keeps the position current while #alerts is quiet.
    tail = schema.TailRequest(position=position, since=since, follow=True)
    for message in client.stream(tail):
        is_command = message.kind is schema.MessageKind.SAY and message.text == "!disk"
        if is_command and message.room == "#alerts":
            gigabytes = shutil.disk_usage(data_dir).free / 1e9
            text = f"{socket.gethostname()} has {gigabytes:.1f} GB free"
            client.request(
                schema.ReplyRequest(target=message.id, text=text, nick="disk")
            )
        # Sync, and replace the file in one step, so that a power cut cannot empty it.
        unfinished = position_file.with_suffix(".new")
        with unfinished.open("w") as file:
            file.write(message.position)
            file.flush()
            os.fsync(file.fileno())
        unfinished.replace(position_file)
