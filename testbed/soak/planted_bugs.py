"""
Bugs that the soak test must catch, as edits to a temporary copy of the product.

If a refactoring changes one of the lines below, update the edit, and confirm with
``make soak PYTEST_ARGS="-k NAME"`` that the bug is still caught.
"""

import shutil
from pathlib import Path
from typing import NamedTuple

import gossipchat

PACKAGE_DIR = Path(gossipchat.__file__).parent


class SourceEdit(NamedTuple):
    """A replacement for a piece of text that occurs once in a file of the package."""

    path: str
    old: str
    new: str

    def apply(self, package_dir: Path) -> str:
        """Return the edited source code."""
        source = (package_dir / self.path).read_text(encoding="utf-8")
        assert source.count(self.old) == 1, f"{self.path} has changed: {self.old!r}"
        return source.replace(self.old, self.new)


class PlantedBug(NamedTuple):
    edit: SourceEdit
    caught_by: tuple[str, ...]
    """The rules of which at least one must be violated."""


PLANTED_BUGS = {
    "acknowledges_before_persisting": PlantedBug(
        SourceEdit(
            "chat/protocol/delivery/outgoing.py",
            "        return _stored_batch(batch, ready), rejections",
            "        if all(_written_in(entry) for entry in ready):\n"
            "            rejections += self.handle_write_done(batch)\n"
            "            self._writing = [replace(e, request_id=None) for e in ready]\n"
            "        return _stored_batch(batch, ready), rejections",
        ),
        caught_by=("no_message_is_lost", "messages_have_one_id"),
    ),
    "loses_some_received_batches": PlantedBug(
        SourceEdit(
            "chat/protocol/delivery/incoming.py",
            "messages=tuple(self.messages),",
            "messages=tuple(self.messages) if self.next_seq % 16 else (),",
        ),
        # The node also confirms the lost messages, which may be noticed first.
        caught_by=("no_message_is_lost", "receipts_are_honest"),
    ),
    "repeats_a_message_after_a_restart": PlantedBug(
        SourceEdit(
            "server/api/message_streams.py",
            "self._cursor = await self._find_start()",
            "start = await self._find_start()\n"
            "            self._cursor = start._replace(n=max(start.n - 1, 0))",
        ),
        caught_by=("messages_appear_once",),
    ),
    "streams_missed_messages_newest_first": PlantedBug(
        SourceEdit(
            "chat/storage/messages/news.py",
            "enumerate(messages, first)",
            "enumerate(reversed(messages), first)",
        ),
        caught_by=("live_streams_are_in_order",),
    ),
    "ignores_received_removals": PlantedBug(
        SourceEdit(
            "chat/team/sync/machine.py",
            "        self._overflows += result.dropped\n",
            "        devices = result.snapshot.roster.devices\n"
            "        if any(key not in devices for key in self.roster.devices):\n"
            "            return self._pause(_Pause.VERIFYING, 1.0)\n"
            "        self._overflows += result.dropped\n",
        ),
        caught_by=("removals_take_effect",),
    ),
    "keeps_the_cluster_key_after_a_removal": PlantedBug(
        SourceEdit(
            "chat/team/roster/evaluation.py", "join(sorted(changes))", "join([])"
        ),
        caught_by=("key_changes_after_a_removal", "removals_take_effect"),
    ),
    "sends_private_rooms_unencrypted": PlantedBug(
        SourceEdit(
            "chat/protocol/core/encryption.py",
            "        self._cipher = ChaCha20Poly1305(key)\n",
            "        from types import SimpleNamespace\n"
            "        copy = lambda nonce, data, associated_data: data\n"
            "        self._cipher = SimpleNamespace(encrypt=copy, decrypt=copy)\n",
        ),
        caught_by=("private_text_stays_private",),
    ),
    "corrupts_large_files": PlantedBug(
        SourceEdit(
            "chat/files/format.py",
            "decrypt(_nonce(number), chunk, _CHUNK_PURPOSE)",
            "decrypt(_nonce(number), chunk, _CHUNK_PURPOSE)[:: -1 if number else 1]",
        ),
        caught_by=("files_are_intact",),
    ),
    "lies_in_receipts": PlantedBug(
        SourceEdit(
            "chat/protocol/delivery/receipts.py",
            "if tally.has.get(key) and (name := self._name_in(tally, key)):",
            "if name := self._name_in(tally, key):",
        ),
        caught_by=("receipts_are_honest",),
    ),
    "leaves_deleted_text_on_disk": PlantedBug(
        SourceEdit(
            "chat/storage/writing/maintenance.py",
            "quiet_at = self._last_unerased_at + ERASE_DELAY\n",
            "return False\n",
        ),
        caught_by=("deleted_text_is_erased",),
    ),
    "keeps_a_removed_webhook": PlantedBug(
        SourceEdit(
            "chat/node/services/alerts/webhooks.py",
            "await self._revocations.revoke([request.id])",
            "pass",
        ),
        caught_by=("revocations_hold",),
    ),
    "quotes_private_text_in_notifications": PlantedBug(
        SourceEdit(
            "chat/model/notifier.py",
            "may_quote = shows_private_text or",
            "may_quote = True or",
        ),
        caught_by=("notifications_are_discreet",),
    ),
    "shows_direct_messages_to_everyone_on_a_host": PlantedBug(
        SourceEdit(
            "chat/node/services/messaging/access.py",
            "return self.person in conversation.people",
            "return True",
        ),
        caught_by=("private_text_stays_private",),
    ),
    "miscounts_the_replies_in_a_thread": PlantedBug(
        SourceEdit(
            "chat/storage/messages/amendments.py",
            "count=sum(row[2] for row in rows)",
            "count=len(rows)",
        ),
        caught_by=("threads_are_complete",),
    ),
}


def plant(bug: PlantedBug, directory: Path) -> None:
    """Copy the package into a directory, and add the bug to the copy."""
    copy = directory / PACKAGE_DIR.name
    shutil.copytree(PACKAGE_DIR, copy)
    (copy / bug.edit.path).write_text(bug.edit.apply(copy), encoding="utf-8")
