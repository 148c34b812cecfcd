"""
Load the traffic that was captured from real agents.

Each file in ``vectors/`` holds one capture and records its origin, which is usually
Debian's Serf 0.9.4 (memberlist 0.2.2) or memberlist 0.5.1.
"""

import json
from pathlib import Path
from typing import Any


def _decode_hex_values(fields: dict[str, Any]) -> dict[str, Any]:
    """Convert the strings that start with "hex:" to bytes."""
    return {
        key: bytes.fromhex(value[4:]) if str(value).startswith("hex:") else value
        for key, value in fields.items()
    }


VECTORS = {
    path.stem: json.loads(path.read_text(), object_hook=_decode_hex_values)
    for path in sorted((Path(__file__).parent / "vectors").glob("*.json"))
}

RAW = {name: bytes.fromhex(vector["hex"]) for name, vector in VECTORS.items()}
"""The captured bytes."""

EXPECTED = {name: vector["decoded"] for name, vector in VECTORS.items()}
"""The contents of each capture, with Go's field names."""
