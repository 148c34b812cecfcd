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
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from functools import cache, partial
from itertools import chain, islice
from sys import getsizeof

from msgspec.structs import replace

from gossipchat.base.containers import batched
from gossipchat.base.types import EntryId, PersonId, Reference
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
from gossipchat.chat.model.conversation import Conversation, Room
from gossipchat.chat.model.message import ChatMessage, MessageChange
from gossipchat.chat.model.replies import ParentState, ReplyParent, ThreadSummary
from gossipchat.chat.model.rules import Rule, subject_of
from gossipchat.chat.protocol.core.deletions import empty_body
from gossipchat.chat.storage.engine.columns import to_signed, to_unsigned
from gossipchat.chat.storage.messages.reader import (
    NEWEST_FIRST,
    Reader,
    in_display_order,
)
from gossipchat.chat.storage.messages.scopes import (
    ConversationScope,
    Scope,
    scope_filter,
)
from gossipchat.chat.storage.messages.shared_results import size_of_messages
from gossipchat.chat.storage.schema.messages import (
    IS_PIN,
    IS_REMOVAL,
    TARGET_ORDER_KEY,
    kind_in,
)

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

MAX_EXAMINED_REMOVALS = 1000
"""Number of deletions and hides among some messages from which it is cheaper to load
the messages than to look for the affected ones."""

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
if the winner has expired. Forged messages can share a rule, whose winner refers to only
one of them, so the changes that agree with the winner come next."""

_IS_HIDE = kind_in([MessageKind.HIDE, MessageKind.UNHIDE])

_IS_REACTION = kind_in([MessageKind.REACT])

_CHANGES_TEXT = kind_in([MessageKind.EDIT, MessageKind.REDACT, MessageKind.HIDE])

_IS_WINNER = """n = (
    SELECT n FROM actions CROSS JOIN feeds USING (author, epoch)
    CROSS JOIN entries ON feed = feeds.id AND entries.seq = actions.seq
    WHERE is_current AND rule = :rule AND subject = :subject AND room = :name
)"""
"""An SQL condition on ``entries`` for the change that decides a rule."""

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
    reader: Reader, entry_id: EntryId, scope: Scope = None, *, text_only: bool = False
) -> ChatMessage | None:
    """
    Return the message with the given ID, or None if it is not in the scope.

    For ``text_only``, see ``read_target``.

    Raises:
        UsageError: The ID refers to several messages because the feed has forked.
    """
    matches = reader.resolve(Reference(entry_id), scope)
    if not matches:
        return None
    entry = matches[0] if len(matches) == 1 else reader.require_message(entry_id, scope)
    return _current_state(reader, entry, text_only=text_only)


def read_target(
    reader: Reader, amendment: ChatMessage, *, text_only: bool = False
) -> ChatMessage | None:
    """
    Return the message that an amendment applies to, if there is one.

    Anyone can send an amendment, so a target that is ambiguous or in another
    conversation counts as missing instead of being an error.

    With ``text_only``, the result has no reactions, pin, parent or replies, and its
    cost does not depend on how many of those there are.
    """
    target = amendment.target
    if target is None:
        return None

    def read() -> ChatMessage | None:
        matches = reader.resolve(target, amendment.conversation)
        if len(matches) != 1:
            return None
        return _current_state(reader, matches[0], text_only=text_only)

    key = (read_target, target, amendment.conversation, text_only)
    return reader.shared().get(key, read, lambda found: size_of_messages([found]))


def removed_among(
    reader: Reader, conversation: Conversation, order_keys: Mapping[int, int]
) -> set[int]:
    """
    Return the arrival numbers of the messages that a deletion or a hide applies to.

    Only the messages that one refers to are loaded.

    Args:
        reader: The reader to query.
        conversation: The conversation that the messages are in.
        order_keys: The ``order_key`` column of each message, by arrival number.
    """
    if not order_keys:
        return set()
    in_conversation, parameters = scope_filter(conversation)
    removals = f"""
        SELECT {TARGET_ORDER_KEY} FROM entries
        WHERE {in_conversation} AND {IS_REMOVAL} AND {TARGET_ORDER_KEY}
    """
    parameters["low"] = to_unsigned(min(order_keys.values())).to_bytes(8)
    parameters["high"] = to_unsigned(max(order_keys.values())).to_bytes(8)
    rows = reader.database.execute(
        f"{removals} = x'' UNION ALL {removals} BETWEEN :low AND :high"
        f" LIMIT {MAX_EXAMINED_REMOVALS}",
        parameters,
    ).fetchall()
    if not rows:
        return set()
    numbers = list(order_keys)
    # A reference without an order key can mean any of the messages.
    if len(rows) < MAX_EXAMINED_REMOVALS and all(key for (key,) in rows):
        targeted = {to_signed(int.from_bytes(key)) for (key,) in rows}
        numbers = [n for n in numbers if order_keys[n] in targeted]
    is_listed = "n IN (SELECT value FROM json_each(:numbers))"
    entries = reader.select(is_listed, len(numbers), numbers=json.dumps(numbers))
    messages = _amend_all(reader, entries, text_only=True)
    return {message.n for message in messages if message.redacted}


def reactions_by(
    reader: Reader, sender: PersonId, message: ChatMessage, emoji: str
) -> list[EntryId]:
    """Return the IDs of a person's current reactions to a message with an emoji."""
    targets = list(reader.possible_references(message))
    reactions = [
        reaction
        for reaction in _Amending(reader, message, targets).reactions(by=sender)
        if isinstance(reaction.body, Reaction) and reaction.body.emoji == emoji
    ]
    current = apply_amendments(reader, reactions)
    return [reaction.id for reaction in current if not reaction.redacted]


def may_be_full_of_reactions(reader: Reader, message: ChatMessage) -> bool:
    """Return whether a message may be at a limit on reactions, without loading them."""
    targets = list(reader.possible_references(message))
    # Reactions with different emoji have different bodies.
    count, bodies = reader.database.execute(
        f"""
        SELECT count(*), count(DISTINCT body) FROM (
            SELECT body FROM entries
            WHERE target IN ({", ".join("?" * len(targets))}) AND {_IS_REACTION}
            LIMIT {MAX_REACTIONS}
        )
        """,
        targets,
    ).fetchone()
    return bool(count >= MAX_REACTIONS or bodies >= MAX_EMOJI)


def with_changed_text(reader: Reader, references: Iterable[bytes]) -> set[bytes]:
    """Return the packed references that an edit, a deletion or a hide has as target."""
    return set(_targets_among(reader, references, _CHANGES_TEXT))


def summarize_thread(
    reader: Reader, thread_row: int | None, scope: ConversationScope
) -> ThreadSummary:
    """Count the replies in a thread that have not been deleted."""
    return reader.shared().get(
        (summarize_thread, thread_row, scope),
        partial(_summarize_thread, reader, thread_row, scope),
        lambda summary: sum(map(getsizeof, summary.people)),
    )


def _summarize_thread(
    reader: Reader, thread_row: int | None, scope: ConversationScope
) -> ThreadSummary:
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


def _current_state(
    reader: Reader, entry: ChatMessage, *, text_only: bool
) -> ChatMessage:
    if text_only:
        return _amend_all(reader, [entry], text_only=True)[0]
    return apply_amendments(reader, [entry])[0]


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
    (parent,) = _amend_all(reader, matches, text_only=True)
    return Reference(id=parent.id, order_key=parent.order_key), parent.as_parent()


def _amend_all(
    reader: Reader, entries: Iterable[ChatMessage], *, text_only: bool = False
) -> list[ChatMessage]:
    """Apply edits, redactions and reactions, and update references after forks."""
    messages = list(entries)
    # These are the messages whose amendments are needed: those on the page, and
    # those that an edit on the page refers to.
    subjects = {message.id: message for message in messages}
    decorated = set() if text_only else set(subjects)
    resolve = cache(reader.resolve)
    for position, message in enumerate(messages):
        body = message.body
        if not isinstance(body, Amendment):
            continue
        matches = resolve(body.target, message.conversation)
        target = matches[0] if len(matches) == 1 else None
        if target is not None:
            current = replace(body, target=Reference(target.id, body.target.order_key))
            messages[position] = replace(message, body=current)
        if isinstance(body, Edit):
            subject = target or _assumed_target(reader, message, body.target)
            subjects.setdefault(subject.id, subject)

    amendments = _load_amendments(reader, subjects.values(), decorated=decorated)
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


def _load_amendments(
    reader: Reader,
    messages: Iterable[ChatMessage],
    *,
    decorated: Container[EntryId] = (),
) -> Amendments:
    """Load what decides the texts, and the reactions and pins of ``decorated``."""
    message_by_reference = {
        reference: message
        for message in messages
        for reference in reader.possible_references(message)
    }
    used: dict[EntryId, list[bytes]] = {}
    # Most messages have no amendments, so first find the ones that do in bulk.
    for reference in _targets_among(reader, message_by_reference):
        used.setdefault(message_by_reference[reference].id, []).append(reference)
    amendments = {}
    for id, targets in used.items():
        amending = _Amending(reader, message_by_reference[targets[0]], targets)
        amendments[id] = amending.text()
        if id in decorated:
            amendments[id] += amending.reactions() + amending.pin()
    return amendments


def _targets_among(
    reader: Reader, references: Iterable[bytes], condition: str = "TRUE"
) -> Iterator[bytes]:
    """Yield the packed references that are the target of some matching entry."""
    for step in batched(references, MAX_TARGETS_PER_QUERY):
        rows = reader.database.execute(
            f"""
            SELECT column1 FROM (VALUES {", ".join(["(?)"] * len(step))})
            WHERE EXISTS (SELECT 1 FROM entries WHERE target = column1 AND {condition})
            """,
            step,
        ).fetchall()
        yield from (reference for (reference,) in rows)


class _Amending:
    """The queries for the amendments that have one of a message's references."""

    def __init__(
        self, reader: Reader, message: ChatMessage, references: Sequence[bytes]
    ) -> None:
        self._reader = reader
        self._message = message
        self._targets = {f"target{i}": each for i, each in enumerate(references)}

    def text(self) -> list[ChatMessage]:
        """Return the hide, the deletion and the edit that decide the text, if any."""
        is_deletion = f"kind = '{MessageKind.REDACT}' AND sender = :sender"
        is_edit = f"kind = '{MessageKind.EDIT}' AND sender = :sender"
        sender = self._message.sender
        return [
            *self._winner(Rule.HIDDEN, _IS_HIDE),
            *self._select(is_deletion, 1, sender=sender),
            *self._select(f"{is_edit} {NEWEST_FIRST}", 1, sender=sender),
        ]

    def pin(self) -> list[ChatMessage]:
        """Return the entry that decides whether the message is pinned, if any."""
        return self._winner(Rule.PINNED, IS_PIN)

    def reactions(self, by: PersonId | None = None) -> list[ChatMessage]:
        """Return one person's reactions or everyone's, including withdrawn ones."""
        # The unary plus makes SQLite use the index that skips the other kinds.
        where = f"{_IS_REACTION} AND sender = coalesce(:by, sender) ORDER BY +n"
        return self._select(where, MAX_LOADED_REACTIONS, by=by)

    def _winner(self, rule: Rule, is_change: str) -> list[ChatMessage]:
        message = self._message
        if not isinstance(message.conversation, Room):
            # Direct conversations have no rules, so the last change wins.
            return self._select(f"{is_change} {NEWEST_FIRST}", 1)
        changes = self._select(is_change, 2)
        if len(changes) < 2:
            return changes
        subject = subject_of(message.id, message.order_key)
        winner = self._select(_IS_WINNER, 1, rule=rule.value, subject=subject)
        return winner or self._select(f"{is_change} {_WINNER_FIRST}", 1)

    def _select(self, where: str, limit: int, **values: object) -> list[ChatMessage]:
        placeholders = ", ".join(f":{name}" for name in self._targets)
        # The unary plus makes SQLite use an index on target.
        selected = self._reader.select(
            f"target IN ({placeholders}) AND +name = :name AND {where}",
            limit,
            name=self._message.conversation.id,
            **self._targets,
            **values,
        )
        return list(selected)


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
    return replace(
        message,
        body=body,
        formatting=edit.formatting,
        edited=True,
        is_damaged=message.is_damaged or edit.is_damaged,
    )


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
