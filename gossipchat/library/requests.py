"""Check the arguments of ``request``, and turn its result into a reply or an error."""

from collections.abc import Callable, Mapping
from typing import Any

from msgspec.structs import replace
from twisted.internet import defer

from gossipchat.base.errors import UsageError, WaitTimeoutError, short_repr
from gossipchat.cluster.member.async_utils import deferred
from gossipchat.cluster.requests.events import Call, CallResult, selector
from gossipchat.library.argument_checks import checked_tags
from gossipchat.library.keys.hashing import encode_key
from gossipchat.library.lifecycle import Lifecycle
from gossipchat.library.public_errors import public_error
from gossipchat.library.queries import current_job
from gossipchat.library.stages import BaseLifecycle

REQUEST_TIMEOUT = 10.0
"""Default number of seconds for which a request waits for its reply."""


def make_call(
    lifecycle: BaseLifecycle[Any],
    name: str,
    payload: bytes | bytearray | memoryview,
    *,
    member: str | None,
    key: str | bytes | None,
    tags: Mapping[str, str] | None,
    timeout: float,
    retry: bool,
    token: Callable[[CallResult], object] | None = None,
) -> Call:
    """
    Build a call on the caller's thread, or raise ``UsageError``.

    ``public_api`` would take longer than the rest of a request.
    """
    if not isinstance(name, str):
        raise _mismatch("name", name, "str")
    if not isinstance(payload, (bytes, bytearray, memoryview)):
        raise _mismatch("payload", payload, "bytes")
    if member is not None and not isinstance(member, str):
        raise _mismatch("member", member, "a member's name")
    is_number = isinstance(timeout, float) or type(timeout) is int
    if not is_number or not abs(timeout) < 1e300:
        raise _mismatch("timeout", timeout, "a number of seconds")
    if not isinstance(retry, bool):
        raise _mismatch("retry", retry, "bool")
    job = current_job.get()
    return Call(
        token=token,
        name=name,
        payload=bytes(payload),
        timeout=timeout,
        member=member,
        key=None if key is None else encode_key(key),
        tags=selector(checked_tags("request", tags)),
        retry=retry,
        callers=() if job is None else job.callers(lifecycle),
    )


@deferred
async def send_call(lifecycle: Lifecycle, call: Call) -> bytes:
    """Send a call from the reactor once the member has joined, and return the reply."""
    reactor = lifecycle.running().reactor
    if not lifecycle.has_joined:
        deadline = reactor.seconds() + call.timeout
        waiting = deferred(lifecycle.wait_to_send)("request")
        try:
            await waiting.addTimeout(call.timeout, reactor)
        except defer.TimeoutError:
            raise WaitTimeoutError(
                f"request {call.name!r} was not sent within {call.timeout:g} s, because"
                " this member has not joined"
            ) from None
        call = replace(call, timeout=max(0.0, deadline - reactor.seconds()))
    return reply_of(await lifecycle.running().requests.call(call))


def reply_of(result: CallResult) -> bytes:
    """Return a call's reply, or raise its error."""
    if isinstance(result.value, bytes):
        return result.value
    raise public_error(result.value)


def _mismatch(parameter: str, value: object, expected: str) -> UsageError:
    return UsageError(
        f"request: {parameter} is {short_repr(value)}, but must be {expected}"
    )
