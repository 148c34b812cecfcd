"""Tests for attachments between real nodes: replicas, deletion, repair and quotas."""

import subprocess
import tracemalloc
from pathlib import Path
from random import Random
from unittest import SkipTest

import pytest

from gossipchat.base.errors import RefusedError, StorageError
from gossipchat.base.types import EntryId
from gossipchat.chat.files.reference import CHUNK_BYTES
from gossipchat.chat.model.bodies import Invitation
from gossipchat.chat.model.file_status import Availability, FileStatusInfo
from gossipchat.chat.node.chat_node import ChatNode
from gossipchat.chat.node.services.attachments.file_service import STALLED
from gossipchat.chat.node.services.messaging.person_view import PersonView
from testbed.attachments import read_file, send_file, stored_files
from testbed.team_builder import TeamBuilder
from tests.integration.nodes import (
    LOBBY,
    NodeTestCase,
    owner_of,
    say,
    wait_until_all_alive,
)
from tests.integration.support import wait_until

CONTENT = Random(1).randbytes(3 * CHUNK_BYTES + 5)


def files_on(node: ChatNode) -> list[Path]:
    return stored_files(node.member.settings.data)


def count_from(uploader: ChatNode, node: ChatNode) -> int:
    """Count one uploader's complete files that are stored on a node."""
    paths = (path for path in files_on(node) if path.suffix == ".persistent")
    return sum(path.parent.name == uploader.member.key.hex() for path in paths)


async def wait_for_status(
    view: PersonView, message_id: EntryId, **expected: object
) -> FileStatusInfo:
    """Wait until a message is readable, and its file has the expected status."""
    arrived = []
    unsubscribe = view.streams.watch_messages(
        lambda message: arrived.append(message.id)
    )
    if await view.history.message(message_id) is None:
        await wait_until(lambda: message_id in arrived)
    unsubscribe()
    message = await view.history.message(message_id)
    assert message is not None

    def matches() -> bool:
        status = view.files.status(message)
        return all(getattr(status, name) == expected[name] for name in expected)

    await wait_until(matches)
    return view.files.status(message)


class FileTests(NodeTestCase):
    async def start_node(
        self, name: str, *args: str, seed: ChatNode | None = None, quota: int = 1 << 26
    ) -> ChatNode:
        config = self.make_directory() / "config.toml"
        config.write_text(
            f"[files]\nmax_bytes = {quota}\nmin_free_bytes = 0\n[chat]\nsay_rate = 0\n"
        )
        seeds = [f"--seed={seed.member.address}"] if seed else []
        service = await self.start_service(name, f"--config={config}", *seeds, *args)
        return service.node

    def mount_small_disk(self) -> Path:
        disk = self.make_directory()
        mount = ["mount", "-t", "tmpfs", "-o", "size=8m,mode=700", "none", str(disk)]
        if subprocess.run(mount, capture_output=True, check=False).returncode:
            raise SkipTest("cannot mount a tmpfs")
        self.addCleanup(lambda: subprocess.check_call(["umount", "--lazy", disk]))
        return disk

    @pytest.mark.promise("files")
    async def test_node_that_replicates_a_private_file_cannot_see_its_name_or_content(
        self,
    ) -> None:
        """The recipient is an account on Bert's node. Cara's node is only a replica."""
        anna = await self.start_node("anna")
        bert = await self.start_node("bert", seed=anna)
        cara_service = await self.start_service("cara", f"--seed={anna.member.address}")
        cara = cara_service.node
        dora = bert.view(bert.people.create_bot("dora").id)
        await wait_until_all_alive(anna, bert, cara)
        await wait_until(lambda: anna.people.table.nicks.find("dora"))
        sender = owner_of(anna)
        room = await sender.rooms.create_private("plans")
        await sender.sending.send(room, Invitation(person=dora.id))
        await wait_until(lambda: dora.access.can_read(room))
        await dora.rooms.join_private(room)
        secrets = [b"merger-plan", b"for your eyes", CONTENT[:16], CONTENT[-16:]]

        for conversation in (room, sender.names.direct(dora.id)):
            sent = await send_file(
                sender,
                conversation,
                CONTENT,
                "merger-plan.bin",
                caption="for your eyes",
            )
            await wait_for_status(sender, sent, is_safe=True, copies=2)
            await wait_for_status(dora, sent)
            self.assertEqual(await read_file(dora, sent), CONTENT)
            secrets.append((await dora.files.open(sent)).attachment.key)
            for outsider in (bert, cara):
                with self.raises(RefusedError, "not found"):
                    await owner_of(outsider).files.open(sent)

        self.assertEqual(count_from(anna, cara), 2)
        await cara_service.stopService()
        paths = [
            path for path in cara.member.settings.data.rglob("*") if path.is_file()
        ]
        on_disk = b"".join(bytes(path) + path.read_bytes() for path in paths)
        self.assertEqual([secret for secret in secrets if secret in on_disk], [])

    @pytest.mark.full
    @pytest.mark.promise("files")
    async def test_corrupt_copy_is_repaired_and_deletion_reaches_an_offline_node(
        self,
    ) -> None:
        anna = await self.start_node("anna")
        bert = await self.start_node("bert", seed=anna)
        cara_service = await self.start_service("cara", f"--seed={anna.member.address}")
        cara = cara_service.node
        await wait_until_all_alive(anna, bert, cara)
        sent = await send_file(owner_of(anna), LOBBY, CONTENT)
        await wait_for_status(owner_of(anna), sent, is_safe=True)
        await wait_for_status(owner_of(bert), sent, state=Availability.STORED)
        (copy,) = files_on(bert)
        with copy.open("r+b") as stored:
            stored.write(b"bit rot")

        self.assertEqual(await read_file(owner_of(bert), sent), CONTENT)
        status = await bert.member.health.status()
        self.assertEqual(status.files.bytes, copy.stat().st_size)
        self.assertIn("gossipchat_files 1.0", await bert.member.health.metrics())

        await cara_service.stopService()
        await owner_of(anna).sending.delete(sent)
        await wait_until(lambda: not files_on(anna) and not files_on(bert))
        self.assertEqual(len(files_on(cara)), 1)
        await self.start_service(
            "cara", f"--seed={anna.member.address}", data_dir=cara.member.settings.data
        )
        await wait_until(lambda: not files_on(cara))

    @pytest.mark.full
    async def test_linked_device_reads_and_deletes_a_file_sent_in_a_direct_message(
        self,
    ) -> None:
        team = TeamBuilder.of("anna", "bert")
        team.link("phone", to="anna")
        nodes: list[ChatNode] = []
        for name in ("anna", "phone", "bert"):
            data_dir = self.make_directory()
            team.install(name, data_dir)
            seeds = [f"--seed={node.member.address}" for node in nodes]
            service = await self.start_service(name, *seeds, data_dir=data_dir)
            nodes.append(service.node)
        await wait_until_all_alive(*nodes)
        laptop, phone, bert = map(owner_of, nodes)

        sent = await send_file(phone, phone.names.direct(bert.id), CONTENT)
        await wait_for_status(phone, sent, is_safe=True)
        for reader in (laptop, bert):
            await wait_for_status(reader, sent)
            self.assertEqual(await read_file(reader, sent), CONTENT)
        await laptop.sending.delete(sent)

        await wait_until(lambda: not any(map(files_on, nodes)))

    @pytest.mark.full
    async def test_full_replica_keeps_its_files_and_takes_more_after_a_deletion(
        self,
    ) -> None:
        anna = await self.start_node("anna")
        bert = await self.start_node("bert", seed=anna, quota=3 * CHUNK_BYTES)
        await wait_until_all_alive(anna, bert)
        view = owner_of(anna)
        precious = await send_file(view, LOBBY, b"precious")
        junk = await send_file(view, LOBBY, b"junk")
        for sent in (precious, junk):
            await wait_for_status(view, sent, copies=1)

        later = await send_file(view, LOBBY, b"later")
        await wait_for_status(view, later, copies=0, reason=STALLED)
        self.assertEqual(count_from(anna, bert), 2)
        await view.sending.delete(junk)

        await wait_for_status(view, later, copies=1)
        await wait_for_status(view, precious, copies=1)
        self.assertEqual(count_from(anna, bert), 2)

    async def test_full_disk_refuses_files_but_not_messages(self) -> None:
        disk = self.mount_small_disk()
        config = disk / "config.toml"
        config.write_text(f"[files]\nmin_free_bytes = {3 << 20}\n")
        service = await self.start_service(
            "anna", f"--config={config}", data_dir=disk / "data"
        )
        anna = service.node
        view = owner_of(anna)
        earlier = await send_file(view, LOBBY, CONTENT)

        with self.raises(RefusedError, "3 MiB is kept free for messages"):
            await view.files.start_upload(LOBBY, "large", 5 << 20)
        upload = await view.files.start_upload(LOBBY, "unlucky", 2 << 20)
        await upload.write(bytes(1 << 20))
        (disk / "another program's file").write_bytes(bytes(3 << 20))
        with self.raises(StorageError, "too full for this file; free some space"):
            await upload.write(bytes(1 << 20))

        await say(anna, "still working")
        self.assertEqual(len(files_on(anna)), 1)
        self.assertEqual(await read_file(view, earlier), CONTENT)
        self.assertTrue((await anna.member.health.status()).storage.ok)

    @pytest.mark.full
    async def test_memory_does_not_grow_with_the_size_of_a_file(self) -> None:
        view = owner_of(await self.start_node("anna"))
        piece = bytes(4 * CHUNK_BYTES)
        size = 128 * len(piece)
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)

        upload = await view.files.start_upload(LOBBY, "zeros", size)
        for _ in range(0, size, len(piece)):
            await upload.write(piece)
        reader = await view.files.open(await view.files.send(upload))
        for offset in range(0, size, len(piece)):
            self.assertEqual(await reader.read(offset, len(piece)), piece)

        _, peak_bytes = tracemalloc.get_traced_memory()
        self.assertLess(peak_bytes, size // 4)
