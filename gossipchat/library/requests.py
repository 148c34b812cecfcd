"""Build the call for a ``request``, and turn its result into a reply or an error."""

from collections.abc import Callable, Mapping
from typing import Any

from msgspec.structs import replace
from twisted.internet import defer

from gossipchat.base.errors import WaitTimeoutError
from gossipchat.cluster.member.async_utils import deferred
from gossipchat.cluster.requests.events import Call, CallResult, selector
from gossipchat.library.argument_checks import check_request, checked_tags
from gossipchat.library.keys.hashing import encode_key
from gossipchat.library.keys.readers import check_not_own_key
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
    Build a call on the caller's thread, or raise ``UsageError`` or ``RefusedError``.

    ``public_api`` would take longer than the rest of a request.
    """
    check_request(name, payload, member, timeout, retry)
    job = current_job.get()
    call = Call(
        token=token,
        name=name,
        payload=bytes(payload),
        timeout=timeout,
        member=member,
        key=None if key is None else encode_key(key),
        tags=() if tags is None else selector(checked_tags("request", tags)),
        retry=retry,
        callers=() if job is None else job.callers(lifecycle),
    )
    if key is not None:
        check_not_own_key(lifecycle, call)
    return call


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
