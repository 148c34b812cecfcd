"""
Apply edits, redactions, reactions, hides and pins to messages, and find their replies.

Amendments can arrive in any order, so they are applied when a message is read. Only the
person who sent a message can edit or redact it, and admins can hide it. An amendment
counts only in its target's conversation. The last edit in display order wins, and
``chat.model.rules`` decides among hides and among pins. A redaction is permanent. An
edit is also a message, so it takes the latest text when it is superseded, and loses its
text when its target is redacted or hidden.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cache, partial
from itertools import chain, islice

from msgspec.structs import replace

from gossipchat.base.types import EntryId, Reference, batched
from gossipchat.chat.core.deletions import empty_body
from gossipchat.chat.model.bodies import (
    WRITTEN_KINDS,
    Amendment,
    Edit,
    Hide,
    MessageKind,
    Pin,
    Reaction,
    Redaction,
    Topic,
    Trait,
    Unhide,
    Written,
)
from gossipchat.chat.model.conversation import Conversation
from gossipchat.chat.model.message import ChatMessage, MessageChange
from gossipchat.chat.model.replies import ParentState, ReplyParent, ThreadSummary
from gossipchat.storage.engine.database import IS_PIN, kind_in, to_signed
from gossipchat.storage.messages.reader import NEWEST_FIRST, Reader, in_display_order
from gossipchat.storage.messages.scopes import ConversationScope, Scope, scope_filter
from gossipchat.team.person import PersonId

MAX_TARGETS_PER_QUERY = 500
"""Maximum number of references that one query looks up amendments for."""

MAX_EMOJI = 50
"""Maximum number of different reactions to a message. Twice as many are reported, which
leaves room for the additions from both sides of a partition."""

MAX_REACTIONS = 1024
"""Maximum number of reactions to a message."""

MAX_LOADED_REACTIONS = 2 * MAX_REACTIONS
"""Maximum number of reactions to a message that are loaded, in order of arrival. This
includes withdrawn ones. A malicious member can send about 400,000 per day."""

MAX_SUMMARIZED_REPLIES = 1000
"""Number of a thread's latest replies that its summary covers."""

MAX_SUMMARIZED_PEOPLE = 20

_WINNER_FIRST = """ORDER BY (
    SELECT own.is_current + (own.is_set = winner.is_set)
    FROM actions AS own CROSS JOIN actions AS winner USING (rule, subject, room)
    WHERE own.author = feeds.author AND own.epoch = feeds.epoch
        AND own.seq = entries.seq AND winner.is_current
) DESC, order_key DESC, author DESC, epoch DESC, seq DESC"""
"""The order of the changes to one rule (see ``chat.model.rules``). The last change wins
if the winner has expired, and in direct conversations, which have no rules. Forged
messages can share a rule, whose winner refers to only one of them, so the changes that
agree with the winner come next."""

_AMENDMENT_QUERIES = [
    (f"kind = '{MessageKind.REACT}' ORDER BY n", MAX_LOADED_REACTIONS),
    (f"{kind_in([MessageKind.HIDE, MessageKind.UNHIDE])} {_WINNER_FIRST}", 1),
    (f"{IS_PIN} {_WINNER_FIRST}", 1),
    (f"kind = '{MessageKind.REDACT}' AND sender = :sender", 1),
    (f"kind = '{MessageKind.EDIT}' AND sender = :sender {NEWEST_FIRST}", 1),
]
"""The SQL condition and the row limit for each kind of amendment to a message."""

Amendments = Mapping[EntryId, list[ChatMessage]]
"""The edits, redactions and reactions that apply to each message."""


def apply_amendments(
    reader: Reader, entries: Iterable[ChatMessage]
) -> list[ChatMessage]:
    """Return the current state of messages, with their parents and replies."""
    messages = _amend_all(reader, entries)
    find_parent = cache(partial(_find_parent, reader))
    for position, message in enumerate(messages):
        body = message.body
        if not isinstance(body, Written) or not (body.reply_to or body.thread):
            continue
        parent = None
        if body.reply_to is not None:
            reference, parent = find_parent(body.reply_to, message.conversation)
            body = replace(body, reply_to=reference)
        if body.thread is not None:
            reference, _ = find_parent(body.thread, message.conversation)
            body = replace(body, thread=reference)
        messages[position] = replace(message, body=body, parent=parent)
    return _with_replies(reader, messages)


def read_message(
    reader: Reader, entry_id: EntryId, scope: Scope = None
) -> ChatMessage | None:
    """
    Return the message with the given ID, or None if it is not in the scope.

    Raises:
        UsageError: The ID refers to several messages because the feed has forked.
    """
    if not reader.resolve(Reference(entry_id), scope):
        return None
    return apply_amendments(reader, [reader.require_message(entry_id, scope)])[0]


def read_target(reader: Reader, amendment: ChatMessage) -> ChatMessage | None:
    """
    Return the message that an amendment applies to, if there is one.

    Anyone can send an amendment, so a target that is ambiguous or in another
    conversation counts as missing instead of being an error.
    """
    if amendment.target is None:
        return None
    matches = reader.resolve(amendment.target, amendment.conversation)
    return apply_amendments(reader, matches)[0] if len(matches) == 1 else None


def reactions_by(
    reader: Reader, sender: PersonId, message: ChatMessage, emoji: str
) -> list[EntryId]:
    """Return the IDs of a person's current reactions to a message with an emoji."""
    reactions = [
        amendment
        for amendment in _load_amendments(reader, [message]).get(message.id, [])
        if isinstance(amendment.body, Reaction)
        and amendment.sender == sender
        and amendment.body.emoji == emoji
    ]
    current = apply_amendments(reader, reactions)
    return [reaction.id for reaction in current if not reaction.redacted]


def summarize_thread(
    reader: Reader, thread_row: int | None, scope: ConversationScope
) -> ThreadSummary:
    """Count the replies in a thread that have not been deleted."""
    in_scope, parameters = scope_filter(scope)
    rows = reader.database.execute(
        f"""
        SELECT sender, wall, count(*), max(order_key) AS last FROM (
            SELECT sender, wall, order_key FROM entries
            WHERE thread = :thread AND {in_scope}
                AND {kind_in(WRITTEN_KINDS)} AND NOT erased
            ORDER BY order_key DESC LIMIT {MAX_SUMMARIZED_REPLIES}
        ) GROUP BY sender ORDER BY last DESC, sender
        """,
        {"thread": thread_row, **parameters},
    ).fetchall()
    people = tuple(row[0] for row in rows[:MAX_SUMMARIZED_PEOPLE])
    reader.people_in_results.update(people)
    return ThreadSummary(
        count=sum(row[2] for row in rows),
        people=people,
        last_ms=rows[0][1] if rows else None,
    )


def without_content(message: ChatMessage) -> ChatMessage:
    """Return a message without its text, formatting and reactions."""
    body = message.body
    body = replace(body, text="") if isinstance(body, Topic) else empty_body(body)
    return replace(
        message, body=body, formatting=None, reactions=(), changes=(), parent=None
    )


def _with_replies(reader: Reader, messages: list[ChatMessage]) -> list[ChatMessage]:
    """Add a summary to each message that starts a thread."""
    keys = [to_signed(message.order_key) for message in messages]
    rows = reader.database.execute(
        """
        SELECT order_key, author, seq, name, threads.id FROM threads
        CROSS JOIN conversations ON conversations.id = conversation
        WHERE order_key IN (SELECT value FROM json_each(?))
        """,
        (json.dumps(keys),),
    )
    thread_rows = {row[:-1]: row[-1] for row in rows}
    if not thread_rows:
        return messages
    for position, message in enumerate(messages):
        author, _, seq = message.id
        row = thread_rows.get((keys[position], author, seq, message.conversation.id))
        if row is not None:
            summary = summarize_thread(reader, row, message.conversation)
            messages[position] = replace(message, replies=summary)
    return messages


def _find_parent(
    reader: Reader, reference: Reference, conversation: Conversation
) -> tuple[Reference, ReplyParent]:
    """Return the current reference to a reply's parent, and the parent's state."""
    matches = reader.resolve(reference, conversation)
    if len(matches) != 1:
        return reference, ReplyParent(state=ParentState.UNAVAILABLE)
    (parent,) = _amend_all(reader, matches)
    return Reference(id=parent.id, order_key=parent.order_key), parent.as_parent()


def _amend_all(reader: Reader, entries: Iterable[ChatMessage]) -> list[ChatMessage]:
    """Apply edits, redactions and reactions, and update references after forks."""
    messages = list(entries)
    # These are the messages whose amendments are needed: those on the page, and
    # those that an edit on the page refers to.
    subjects = {message.id: message for message in messages}
    for position, message in enumerate(messages):
        body = message.body
        if not isinstance(body, Amendment):
            continue
        matches = reader.resolve(body.target, message.conversation)
        target = matches[0] if len(matches) == 1 else None
        if target is not None:
            current = replace(body, target=Reference(target.id, body.target.order_key))
            messages[position] = replace(message, body=current)
        if isinstance(body, Edit):
            subject = target or _assumed_target(reader, message, body.target)
            subjects.setdefault(subject.id, subject)

    amendments = _load_amendments(reader, subjects.values())
    if not amendments:
        return messages
    withdrawn = _withdrawn_reactions(reader, amendments)
    return [_amend(message, amendments, withdrawn) for message in messages]


def _assumed_target(
    reader: Reader, edit: ChatMessage, reference: Reference
) -> ChatMessage:
    """
    Return a stand-in for an edit's target when the target is missing or ambiguous.
    """
    for entry in reader.resolve(Reference(reference.id), edit.conversation):
        if entry.id == reference.id:
            return entry
    # Assume that the target has the same sender and conversation as the edit.
    return replace(edit, id=reference.id, order_key=reference.order_key or 0, fork=True)


def _withdrawn_reactions(reader: Reader, amendments: Amendments) -> set[EntryId]:
    """Return the IDs of the reactions that have been withdrawn by a redaction."""
    reactions = [
        amendment
        for amendment in chain.from_iterable(amendments.values())
        if isinstance(amendment.body, Reaction)
    ]
    return {
        reaction_id
        for reaction_id, its_amendments in _load_amendments(reader, reactions).items()
        if any(isinstance(amendment.body, Redaction) for amendment in its_amendments)
    }


def _load_amendments(reader: Reader, messages: Iterable[ChatMessage]) -> Amendments:
    message_by_reference = {
        reference: message
        for message in messages
        for reference in reader.possible_references(message)
    }
    used: dict[EntryId, list[bytes]] = {}
    # Most messages have no amendments, so first find the ones that do in bulk.
    for references in batched(message_by_reference, MAX_TARGETS_PER_QUERY):
        placeholders = ", ".join("?" * len(references))
        rows = reader.database.execute(
            f"SELECT DISTINCT target FROM entries WHERE target IN ({placeholders})",
            references,
        ).fetchall()
        for (reference,) in rows:
            message = message_by_reference[reference]
            used.setdefault(message.id, []).append(reference)
    return {
        id: list(_select_amendments(reader, message_by_reference[targets[0]], targets))
        for id, targets in used.items()
    }


def _select_amendments(
    reader: Reader, message: ChatMessage, references: Sequence[bytes]
) -> Iterator[ChatMessage]:
    targets = {f"target{index}": each for index, each in enumerate(references)}
    placeholders = ", ".join(f":{name}" for name in targets)
    # The unary plus makes SQLite use the index on target.
    same_conversation = f"target IN ({placeholders}) AND +name = :name"
    for condition, limit in _AMENDMENT_QUERIES:
        yield from reader.select(
            f"{same_conversation} AND {condition}",
            limit,
            name=message.conversation.id,
            sender=message.sender,
            **targets,
        )


def _amend(
    message: ChatMessage, amendments: Amendments, withdrawn_reactions: set[EntryId]
) -> ChatMessage:
    """Apply a message's latest edit and its reactions, or blank it if it is deleted."""
    if message.redacted:
        deletion = _changes_of(Redaction, amendments.get(message.id, []))
        return replace(message, changes=deletion)
    if isinstance(message.body, Edit):
        return _amend_edit(message, amendments.get(message.body.target.id, []))
    if message.id not in amendments:
        return message

    its_amendments = in_display_order(amendments[message.id])
    if message.kind.has(Trait.DELETABLE):
        if _is_deleted(its_amendments):
            deletion = _changes_of(Redaction, its_amendments)
            return replace(without_content(message), redacted=True, changes=deletion)
        if admin := _hidden_by(its_amendments):
            hidden = replace(without_content(message), redacted=True, hidden_by=admin)
            return replace(hidden, changes=_changes_of(Hide, its_amendments))
    edit = _latest_edit(message, its_amendments)
    changes: tuple[MessageChange, ...] = ()
    if edit is not None and isinstance(message.body, Written):
        message = _with_text_of(message, edit)
        changes += (edit.as_change(),)
    if isinstance(message.body, Written):
        message = replace(message, pinned_by=_pinned_by(its_amendments))
    if message.pinned_by is not None:
        changes += _changes_of(Pin, its_amendments)
    current = [each for each in its_amendments if each.id not in withdrawn_reactions]
    changes += _changes_of(Reaction, current)
    return replace(message, reactions=_group_reactions(current), changes=changes)


def _changes_of(
    body_type: type[Amendment], amendments: Iterable[ChatMessage]
) -> tuple[MessageChange, ...]:
    return tuple(
        each.as_change()
        for each in amendments
        if isinstance(each.body, body_type) and not each.redacted
    )


def _amend_edit(edit: ChatMessage, target_amendments: list[ChatMessage]) -> ChatMessage:
    """
    Return an edit with its text replaced by the edited message's latest text.

    If that message has been deleted or hidden, the edit's content is removed.
    """
    if _is_deleted(target_amendments) or _hidden_by(target_amendments):
        return replace(without_content(edit), redacted=True)
    latest = _latest_edit(edit, in_display_order(target_amendments))
    if latest is None or latest.text == edit.text:
        return edit
    return _with_text_of(edit, latest)


def _is_deleted(amendments: Iterable[ChatMessage]) -> bool:
    return any(isinstance(each.body, Redaction) for each in amendments)


def _hidden_by(amendments: Iterable[ChatMessage]) -> PersonId | None:
    """Return the admin who has hidden a message, unless it was unhidden later."""
    for amendment in reversed(in_display_order(amendments)):
        if isinstance(amendment.body, Hide | Unhide):
            return amendment.sender if isinstance(amendment.body, Hide) else None
    return None


def _pinned_by(amendments: Sequence[ChatMessage]) -> PersonId | None:
    """Return the person who has pinned a message, unless it was unpinned later."""
    for amendment in reversed(amendments):
        if isinstance(amendment.body, Pin):
            return amendment.sender if amendment.body.is_pinned else None
    return None


def _latest_edit(
    message: ChatMessage, amendments: Sequence[ChatMessage]
) -> ChatMessage | None:
    """Return the sender's latest edit of a message, or None if there is no edit."""
    for amendment in reversed(amendments):
        is_same_sender = amendment.sender == message.sender
        is_same_conversation = amendment.conversation == message.conversation
        if isinstance(amendment.body, Edit) and is_same_sender and is_same_conversation:
            return amendment
    return None


def _with_text_of(message: ChatMessage, edit: ChatMessage) -> ChatMessage:
    mentions = edit.body.mentions if isinstance(edit.body, Edit) else {}
    body = replace(message.body, text=edit.text, mentions=mentions)
    return replace(message, body=body, formatting=edit.formatting, edited=True)


def _group_reactions(
    amendments: Iterable[ChatMessage],
) -> tuple[tuple[str, tuple[PersonId, ...]], ...]:
    """Group a message's reactions by emoji, listing the people who used each emoji."""
    people_by_emoji: dict[str, dict[PersonId, None]] = {}
    for amendment in amendments:
        if isinstance(amendment.body, Reaction) and not amendment.redacted:
            people = people_by_emoji.setdefault(amendment.body.emoji, {})
            people[amendment.sender] = None
    return tuple(
        (emoji, tuple(people))
        for emoji, people in islice(people_by_emoji.items(), 2 * MAX_EMOJI)
    )
