"""
The cutoff tip, which ``chains`` explains.

Message bodies contain tips, and clients that import those must not load cryptography.
"""

from typing import Annotated

from msgspec import Meta, Struct

from gossipchat.base.types import MAX_SEQ


class CutoffTip(Struct, frozen=True, array_like=True, order=True):
    """The last entry that stays valid in one feed, or in one branch of a feed."""

    epoch: Annotated[int, Meta(ge=0)]
    """The epoch that the entry was signed for."""
    seq: Annotated[int, Meta(ge=1, le=MAX_SEQ)]
    hash: Annotated[bytes, Meta(min_length=32, max_length=32)]
