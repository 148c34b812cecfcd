"""
No thread may be the first to decode a type. See ``gossipchat.chat.storage.decoders``.
"""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from gossipchat.chat.storage import decoders

DECODED_TYPE = re.compile(
    r"(?:try_decode\(.*?, |decode\(.*, type=)(?:list\[)?([A-Z]\w+)"
)

LIST_PYTHON_CALLS = """
import sys
from pathlib import Path
from gossipchat.chat.model.entries import try_decode
from gossipchat.chat.storage.decoders import DECODED_TYPES
from gossipchat.chat.storage.storage import Storage

Storage(Path("never opened"))
calls = set()
sys.setprofile(lambda frame, event, _: event == "call" and calls.add(frame.f_code))
for decoded_type in DECODED_TYPES:
    try_decode(b"", decoded_type)
sys.setprofile(None)
print(*(code.co_name for code in calls))
"""

LIST_PYTHON_CALLS_FOR_FRAMES = """
import sys
from typing import get_args
import msgspec
from gossipchat.cluster.wire.datagrams import Datagram
from gossipchat.cluster.wire.frames import Frame

classes = get_args(Frame | Datagram)
calls = set()
sys.setprofile(lambda frame, event, _: event == "call" and calls.add(frame.f_code))
for cls in classes:
    try:
        msgspec.convert(None, cls)
    except msgspec.ValidationError:
        pass
sys.setprofile(None)
print(*(code.co_name for code in calls))
"""


def test_every_type_that_storage_or_chat_decodes_is_in_decoded_types() -> None:
    package = Path(decoders.__file__).parents[1]
    parts = ("storage", "protocol", "model", "files")
    paths = [path for part in parts for path in (package / part).rglob("*.py")]
    sources = [path.read_text(encoding="utf-8") for path in paths]
    decoded = {name for source in sources for name in DECODED_TYPE.findall(source)}

    assert "RoomKey" in decoded
    # Only a node with people decodes these, and a process has just one such node.
    decoded.remove("RoomSnapshot")
    assert decoded <= {each.__name__ for each in decoders.DECODED_TYPES}


@pytest.mark.full
def test_first_decoding_runs_no_python_code_once_storage_exists() -> None:
    """Only in Python code could another thread take over, and see a partial result."""
    command = [sys.executable, "-c", LIST_PYTHON_CALLS]

    result = subprocess.run(command, capture_output=True, text=True, check=True)

    assert result.stdout.split() == ["try_decode"]


@pytest.mark.full
def test_first_reading_of_a_frame_or_datagram_runs_no_python_code() -> None:
    """Two members in one process read the same new frame when their link closes."""
    command = [sys.executable, "-c", LIST_PYTHON_CALLS_FOR_FRAMES]

    result = subprocess.run(command, capture_output=True, text=True, check=True)

    assert result.stdout.split() == []
