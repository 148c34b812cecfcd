"""The file that holds a team's recovery key until the owner stores it elsewhere."""

from contextlib import suppress
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from gossipchat.base.errors import UsageError
from gossipchat.chat.data_files import RECOVERY_KEY_FILE
from gossipchat.chat.team.joining.typed_text import decode_typed, encode_typed

_PREFIX = "gossipchat-recovery-"

_EXPLANATION = """\
# This is the recovery key of a gossipchat team. Whoever has it controls the team.
# You need it to replace the owner's computer, or to hand over the ownership.
# Store it somewhere safe, such as a password manager, and delete it from the computer.
"""


def recovery_key_path(data_dir: Path) -> Path:
    """Return the path to which a new team's recovery key is written."""
    return data_dir / RECOVERY_KEY_FILE


def format_recovery_key(key: Ed25519PrivateKey) -> str:
    """Return the text of a recovery key file: an explanation, and then the key."""
    return f"{_EXPLANATION}{encode_typed(_PREFIX, key.private_bytes_raw())}\n"


def parse_recovery_key(text: str) -> Ed25519PrivateKey:
    """
    Parse the text of a recovery key file, with or without its comments.

    Raises:
        UsageError: The text is not a recovery key, or was mistyped.
    """
    lines = [line for line in text.splitlines() if not line.lstrip().startswith("#")]
    with suppress(ValueError):
        seed = decode_typed(_PREFIX, "".join(lines))
        return Ed25519PrivateKey.from_private_bytes(seed)
    raise UsageError(
        f"invalid recovery key; expected the contents of {RECOVERY_KEY_FILE.name},"
        f" whose last line starts with '{_PREFIX}'"
    )
