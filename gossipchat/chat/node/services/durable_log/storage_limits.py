"""The warnings about limits on stored messages and files that are close or reached."""

from collections.abc import Callable, Iterable, Iterator

from gossipchat.base import warnings
from gossipchat.base.memory import MIB
from gossipchat.base.types import AuthorKey
from gossipchat.base.usage import FileUsage
from gossipchat.base.warnings import Problem
from gossipchat.base.wording import list_names
from gossipchat.cluster.replication.allowance import RefusalReason, RefusedAuthor

LIMIT_WARNING_FRACTION = 0.8
"""The part of a limit at which ``limit_warnings`` announces it."""

REFUSAL_WARNINGS = {
    RefusalReason.ALLOWANCE: (
        "messages from {names} are paused, because they have sent more than the"
        " allowance for one person. If this is abuse, remove the sender; if not, raise"
        " replication.allowance_bytes and restart"
    ),
    RefusalReason.MAX_FEEDS: (
        "messages from {names} are refused, because this node has no room for more"
        " feeds; raise replication.max_feeds and restart"
    ),
    RefusalReason.BRANCHES: (
        "some messages from {names} are refused, because too many copies of their"
        " device have run at the same time; give that device a new identity"
    ),
    RefusalReason.GAPS: (
        "some messages from {names} are refused, because too many earlier ones are"
        " missing; connect a node that has those, or give the device a new identity"
    ),
}


def refusal_warnings(
    refusals: Iterable[RefusedAuthor], name_of: Callable[[AuthorKey], str]
) -> list[Problem]:
    """Return one warning for each reason for which authors' entries are refused."""
    names_by_reason: dict[RefusalReason, set[str]] = {}
    for author, reason in refusals:
        names_by_reason.setdefault(reason, set()).add(name_of(author))
    return [
        warnings.MESSAGES_REFUSED.problem(
            REFUSAL_WARNINGS[reason].format(names=list_names(names)),
            subject=reason.name,
        )
        for reason, names in names_by_reason.items()
    ]


def removed_author_warnings(
    refusals: Iterable[RefusedAuthor], name_of: Callable[[AuthorKey], str]
) -> list[Problem]:
    """
    Return a warning if the history of removed devices exceeds this node's limits.

    The node stays healthy, or a flood would make it unhealthy for good.
    """
    names = {name_of(author) for author, _ in refusals}
    if not names:
        return []
    return [
        _near_limit(
            "removed",
            f"some old messages from removed devices of {list_names(names)} are not"
            " fetched, because they exceed this node's limits; if you need them, raise"
            " replication.allowance_bytes and restart",
        )
    ]


def limit_warnings(
    *, feed_limit_used: float, own_allowance_used: float, room_limit_used: float
) -> Iterator[Problem]:
    """
    Warn of each limit that fills up over the years, and is close or has been reached.

    Other nodes do not say that they refuse our entries, so this goes by our own count.
    """
    if feed_limit_used >= 1:
        yield warnings.MESSAGES_REFUSED.problem(
            "the number of feeds has reached replication.max_feeds, so messages from"
            " new devices are refused; raise it on every node and restart them",
            subject=RefusalReason.MAX_FEEDS.name,
        )
    elif feed_limit_used >= LIMIT_WARNING_FRACTION:
        yield _near_limit(
            "feeds",
            "the number of feeds is close to replication.max_feeds; raise it and"
            " restart, or this node will refuse the messages of new devices",
        )
    if own_allowance_used >= 1:
        yield warnings.MESSAGES_REFUSED.problem(
            "this node's owner has used up their allowance, so other nodes may pause"
            " the messages that it sends; raise replication.allowance_bytes on every"
            " node and restart them",
            subject="own_allowance",
        )
    elif own_allowance_used >= LIMIT_WARNING_FRACTION:
        yield _near_limit(
            "allowance",
            "you have used most of your allowance, beyond which other nodes pause your"
            " messages; this node's bots and webhooks count toward it. Send less, or"
            " raise replication.allowance_bytes on every node",
        )
    if room_limit_used >= LIMIT_WARNING_FRACTION:
        yield _near_limit(
            "rooms",
            "this node is close to its limit on private rooms and groups, beyond which"
            " it ignores invitations to new ones; use the existing ones where you can",
        )


def file_warnings(usage: FileUsage) -> list[Problem]:
    """Return a warning if this node refuses attachments, or soon will."""
    if usage.is_disk_nearly_full:
        cause = "the disk has little room left above files.min_free_bytes"
        remedy = "Free some disk space"
    elif usage.is_nearly_full:
        cause = (
            "attachments take up most of files.max_bytes"
            f" ({usage.max_bytes / MIB:,.0f} MiB)"
        )
        remedy = "Delete messages with large files, or raise the limit"
    else:
        return []
    effect = (
        "this node stops keeping copies of other members' files, and refuses the"
        " uploads and downloads that do not fit"
    )
    return [_near_limit("files", f"{cause}; near that limit, {effect}. {remedy}")]


def retention_warnings(*, is_limit_too_low: bool) -> list[Problem]:
    """Return a warning if ``max_bytes`` leaves no room for messages."""
    if not is_limit_too_low:
        return []
    return [
        _near_limit(
            "retention",
            "this node is deleting every message, even new ones, because the data that"
            " never expires, such as room keys and names, exceeds retention.max_bytes;"
            " raise that limit and restart the node",
        )
    ]


def _near_limit(limit: str, detail: str) -> Problem:
    return warnings.NEAR_LIMIT.problem(detail, subject=limit)
