"""The base classes of requests and results, and the types of common fields."""

from collections.abc import Iterator
from enum import IntEnum
from typing import Annotated, Any, ClassVar, Generic, TypeVar, get_args

from msgspec import Meta, Struct

from gossipchat.base.system.local_time import MAX_ZONE_CHARACTERS
from gossipchat.base.types import Result as Result

MAX_NUMBER = 2**53
"""Largest integer in a request. JavaScript cannot represent larger ones exactly."""

Number = Annotated[int, Meta(ge=0, le=MAX_NUMBER)]

MessageId = str
"""The ID of a message, in the form ``AUTHOR/EPOCH/SEQ``. A request can also give
the link to the message, which is ``gossipchat://message/`` followed by the ID."""

ConversationRef = str
"""A conversation's ID, a room's name, or ``@`` followed by a person's nick or ID. A
group is a list of people, such as ``@anna,@bert``. Sending to it or joining it starts
it."""

PersonRef = str
"""A person's nick or ID."""

IsoTime = str
"""A time in ISO 8601 and UTC, such as ``2026-11-22T15:21:44.123Z``."""


TimeZone = Annotated[str, Meta(max_length=MAX_ZONE_CHARACTERS)]
"""The IANA name of a time zone, such as ``Europe/Berlin``."""


class Access(IntEnum):
    """The rights of a connection. Each level includes the ones below it."""

    SIGNED_IN = 1
    """Anyone who is signed in."""
    OWNER = 2
    """The node's own person, in a browser or on the local socket."""
    LOCAL = 3
    """The local socket."""


class Done(Result, frozen=True, kw_only=True):
    """The result of a request that has nothing to report."""


ResultT_co = TypeVar("ResultT_co", bound=Result, covariant=True)


class Request(Struct, frozen=True, kw_only=True, omit_defaults=True, tag_field="do"):
    """A request. Its tag is the name that identifies it on the wire."""

    access: ClassVar[Access]
    """The rights that the request needs. Having no default forces a choice."""
    member_name_fields: ClassVar[tuple[str, ...]] = ()
    """The fields that need not be valid Unicode, as Serf allows any bytes in a name."""

    @classmethod
    def wire_name(cls) -> str:
        """Return the value of the request's ``do`` field."""
        return str(cls.__struct_config__.tag)

    @classmethod
    def subtypes(cls) -> Iterator[type["Request"]]:
        """Yield the requests that derive from this class, in all imported modules."""
        for subclass in cls.__subclasses__():
            # A class that only holds shared fields has no tag of its own.
            if subclass.wire_name() != subclass.__name__:
                yield subclass
            yield from subclass.subtypes()

    @classmethod
    def result_type(cls) -> Any:
        """Return the class of the result, or of each item if the result is a stream."""
        (base,) = cls.__orig_bases__  # type: ignore[attr-defined]
        return get_args(base)[0]


class SingleRequest(Request, Generic[ResultT_co], frozen=True, kw_only=True):
    """A request that has one result."""


class StreamRequest(Request, Generic[ResultT_co], frozen=True, kw_only=True):
    """A request that has a stream of results."""
