"""Build the call for a ``request``, and turn its result into a reply or an error."""

from collections.abc import Callable, Mapping
from typing import Any

from msgspec.structs import replace
from twisted.internet import defer

from gossipchat.base.errors import WaitTimeoutError
from gossipchat.cluster.member.async_utils import deferred
from gossipchat.cluster.requests.events import Call, CallResult, selector
from gossipchat.library.argument_checks import checked_argument, checked_tags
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
    member: str | None = None,
    key: str | bytes | None = None,
    tags: Mapping[str, str] | None,
    timeout: float,
    retry: bool = False,
    token: Callable[[CallResult], object] | None = None,
) -> Call:
    """
    Build a call on the caller's thread, or raise ``UsageError`` or ``RefusedError``.

    ``public_api`` would take longer than the rest of a request.
    """
    if member is not None:
        member = checked_argument(
            "request", "member", member, str, "be a member's name"
        )
    job = current_job.get()
    call = Call(
        token=token,
        name=checked_argument("request", "name", name, str, "be str"),
        payload=checked_argument("request", "payload", payload, bytes, "be bytes"),
        timeout=checked_argument(
            "request", "timeout", timeout, float, "be a number of seconds"
        ),
        member=member,
        key=None if key is None else encode_key("request", key),
        tags=() if tags is None else selector(checked_tags("request", tags)),
        retry=checked_argument("request", "retry", retry, bool, "be bool"),
        callers=() if job is None else job.callers(lifecycle),
    )
    if key is not None:
        check_not_own_key(lifecycle, call)
    return call


def send_call(lifecycle: Lifecycle, call: Call) -> defer.Deferred[bytes]:
    """Send a call from the reactor once the member has joined, and return the reply."""
    if lifecycle.member is None or not lifecycle.has_joined:
        return _send_after_join(lifecycle, call)
    return lifecycle.member.requests.call(call).addCallback(reply_of)


@deferred
async def _send_after_join(lifecycle: Lifecycle, call: Call) -> bytes:
    reactor = lifecycle.running().reactor
    deadline = reactor.seconds() + call.timeout
    await wait_for_join(lifecycle, call.name, call.timeout)
    call = replace(call, timeout=max(0.0, deadline - reactor.seconds()))
    return reply_of(await lifecycle.running().requests.call(call))


async def wait_for_join(lifecycle: Lifecycle, name: str, seconds: float) -> None:
    """Wait until a request with the given name and timeout can be sent."""
    reactor = lifecycle.running().reactor
    try:
        await deferred(lifecycle.wait_to_send)("request").addTimeout(seconds, reactor)
    except defer.TimeoutError:
        raise WaitTimeoutError(
            f"request {name!r} was not sent within {seconds:g} s, because this member"
            " has not joined"
        ) from None


def reply_of(result: CallResult) -> bytes:
    """Return a call's reply, or raise its error."""
    if isinstance(result.value, bytes):
        return result.value
    raise public_error(result.value)
