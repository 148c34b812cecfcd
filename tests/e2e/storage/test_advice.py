"""
Follow each error that says to move, delete or replace a file, to the letter.

The node must end up as a working member, and must not be open at any step.
"""

import ast
import json
import os
import re
import shlex
import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from zipfile import ZipFile

import pytest

import gossipchat
from gossipchat.base.system.data_files import IfDamaged
from gossipchat.chat.storage.engine.database import connect
from gossipchat.chat.storage.engine.marks import get_mark
from gossipchat.cluster.member.monitoring.warning_list import COPIED_KEY_DETAIL
from gossipchat.server.data_files import all_data_files
from testbed.lab import Lab, NodeProcess
from testbed.lab.invites import UnconfiguredNode, found_team, invite, start_alone
from testbed.lab.serf import random_key
from testbed.lab.servers import add_server, paste_server_code, start_server
from testbed.team_builder import TeamBuilder

pytestmark = pytest.mark.processes

SECRET = "the root password is in the vault"

TEAM_ESSENTIALS = ("identity.json", "team/state.msgpack")
SPARE_FILES = (
    "options.json",
    "hosted.json",
    "credentials.json",
    "webhooks.json",
    "team/invites.json",
)
"""The other files whose damage stops a node or a feature, but can be moved aside."""

ADVICE = re.compile(
    r"(?<!cannot )\b([Mm]ove|delete) (it|its|the|that)? ?"
    r"(\{\}|\S*file|(data )?directory|\S+ aside)"
    r"|\b(move it aside|move it elsewhere|delete it to get|put the file back)\b"
    r"|Replace it with a copy|copy the cluster's keyring|in another data directory"
)

ADVISERS = {
    "apps/cli/commands/keys.py": "move the keyring away to create another",
    "apps/cli/commands/team.py": "move the recovery key",
    "apps/cli/invites.py": "move the recovery key",
    "base/system/database_errors.py": "move a foreign database, or put one back",
    "chat/warnings.py": "move the recovery key",
    "server/daemon/service.py": "delete the keyring to use encrypt_key",
    "server/web/server.py": "delete a damaged certificate",
    "cluster/member/data_dir.py": "replace a damaged keyring",
    "cluster/member/kv_file.py": "put the store's file back",
    "cluster/member/monitoring/warning_list.py": "move a cloned identity aside",
    "cluster/member/protection.py": "copy a lost keyring",
    "cluster/member/state_files.py": "move a damaged file or a whole directory aside",
    "server/backup.py": "delete the database's marker, or move a directory aside",
    "server/daemon/auto_listen.py": "delete advertise.json",
    "chat/node/services/team/add_server.py": "delete a removed server's directory",
    "chat/node/services/team/cluster_kind.py": "delete a server's options",
    "chat/storage/repair.py": "delete the database that a repair has replaced",
}
"""The modules whose messages match ``ADVICE``, and what the tests below follow."""


@pytest.fixture
def team(lab: Lab) -> tuple[NodeProcess, UnconfiguredNode]:
    """Provide a running owner, and a stopped teammate who has a backup."""
    owner = found_team(lab, "olga")
    anna = invite(owner, "anna")
    share_a_secret(owner, anna)
    return owner, anna


@pytest.fixture
def cluster(lab: Lab) -> tuple[NodeProcess, NodeProcess]:
    """Provide a running seed, and a stopped member with its key who has a backup."""
    lab.install_key(random_key(), "seed", "anna")
    seed, anna = lab.cluster("seed", "anna")
    share_a_secret(seed, anna)
    return seed, anna


def messages_in(path: Path) -> Iterator[str]:
    """Yield a module's strings other than docstrings, with ``{}`` for each value."""
    nodes = list(ast.walk(ast.parse(path.read_bytes())))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    for node in nodes:
        if isinstance(node, ast.JoinedStr):
            yield "".join(
                str(part.value) if isinstance(part, ast.Constant) else "{}"
                for part in node.values
            )
        elif isinstance(node, ast.Constant) and node not in docstrings:
            yield str(node.value)


def share_a_secret(peer: NodeProcess, node: NodeProcess) -> None:
    peer.say(SECRET)
    node.lab.wait_for(lambda: SECRET in node.texts())
    assert node.run_in_process("backup", str(backup_of(node))).returncode == 0
    assert node.stop() == 0


def backup_of(node: NodeProcess) -> Path:
    return node.lab.home / f"{node.name}.zip"


def startup_error(node: NodeProcess) -> str:
    result = node.lab.run(*node.command())
    assert result.returncode == 1, result
    return result.last_line


def find(pattern: str, advice: str) -> str:
    match = re.search(pattern, advice)
    assert match, advice
    return match[1]


def move_aside(path: Path | str) -> None:
    os.rename(path, f"{path}.aside")


def restore_file(node: NodeProcess, name: str) -> None:
    with ZipFile(backup_of(node)) as archive:
        (node.data_dir / name).write_bytes(archive.read(name))


def assert_protected_member(node: NodeProcess, peer: NodeProcess) -> None:
    """Check that a running node encrypts, has the history, and can send."""
    assert node.request("info")["serf"]["encrypted"]
    message_id = node.say("I am back")
    node.lab.wait_for(lambda: message_id in peer.ids() and SECRET in node.texts())


def assert_starts_as_protected_member(node: NodeProcess, peer: NodeProcess) -> None:
    node.restart()
    assert_protected_member(node, peer)


def join_again(node: UnconfiguredNode, owner: NodeProcess, **fields: object) -> None:
    node.start()
    assert node.texts() == [], "a node without a team has the team's messages"
    node.accept(owner.request("invite")["code"], **fields)
    assert_protected_member(node, owner)


def test_every_file_that_stops_a_node_has_its_advice_followed_here() -> None:
    stopping = {
        file.name for file in all_data_files() if file.if_damaged is IfDamaged.STOP
    }
    with_own_test = {"keyring.json", "web.pem", "recovery-key.txt"}
    without_advice = {"irc.pem"}

    assert stopping == {*TEAM_ESSENTIALS, *SPARE_FILES, *with_own_test, *without_advice}


def test_every_module_that_gives_such_advice_is_listed_here() -> None:
    package = Path(gossipchat.__file__).parent
    advisers = {
        path.relative_to(package).as_posix()
        for path in package.rglob("*.py")
        if any(map(ADVICE.search, messages_in(path)))
    }

    assert advisers == set(ADVISERS)


# --- A team's device ------------------------------------------------------------------


@pytest.mark.promise("strangers")
@pytest.mark.parametrize(
    ("name", "is_deleted"),
    [(name, False) for name in TEAM_ESSENTIALS]
    + [(name, True) for name in (*TEAM_ESSENTIALS, "team")],
)
def test_device_that_lost_its_team_is_restored_or_joins_again(
    lab: Lab, team: tuple[NodeProcess, UnconfiguredNode], name: str, is_deleted: bool
) -> None:
    owner, anna = team

    def damage_and_move_aside() -> str:
        if is_deleted:
            move_aside(anna.data_dir / name)
        else:
            os.truncate(anna.data_dir / name, 50)
        advice = startup_error(anna)
        shutil.rmtree(f"{anna.data_dir}.aside", ignore_errors=True)
        move_aside(find(r"move (\S+) aside", advice))
        return advice

    command = find("`(gossipchat restore .*)`", damage_and_move_aside())
    restoring = lab.run(*shlex.split(command.replace("FILE", str(backup_of(anna)))))
    assert restoring.returncode == 0
    assert_starts_as_protected_member(anna, owner)
    assert anna.stop() == 0

    assert "have this device removed" in damage_and_move_aside()
    assert owner.request("remove", user="anna", out_of_date=True)["is_done"]
    join_again(anna, owner)


def test_device_works_after_each_spare_file_is_moved_aside(
    team: tuple[NodeProcess, UnconfiguredNode],
) -> None:
    owner, anna = team
    for name in SPARE_FILES:
        path = anna.data_dir / name
        path.write_text("{")

        advice = startup_error(anna)

        assert (
            f"{path} is corrupt; restore it from a backup, or move it aside" in advice
        )
        move_aside(path)
    assert_starts_as_protected_member(anna, owner)


def test_session_stays_revoked_if_its_file_is_restored_from_a_backup(
    lab: Lab,
) -> None:
    anna = found_team(lab, "anna", "--irc=tcp:0")
    anna.request("irc_settings", new_password=True, label="lost")
    assert anna.run_in_process("backup", str(backup_of(anna))).returncode == 0
    anna.request("revoke_session", session=anna.stream("sessions")[0]["id"])
    assert anna.stop() == 0
    (anna.data_dir / "credentials.json").write_text("{")
    assert "restore it from a backup" in startup_error(anna)

    restore_file(anna, "credentials.json")

    anna.restart()
    lab.wait_for(lambda: anna.stream("sessions") == [])


def test_invites_stay_used_or_revoked_if_their_file_is_restored_from_a_backup(
    lab: Lab,
) -> None:
    anna = found_team(lab, "anna")
    invite_id = anna.request("invite")["id"]
    code = anna.request("invite")["code"]
    assert anna.run_in_process("backup", str(backup_of(anna))).returncode == 0
    anna.request("revoke_invite", invite=invite_id)
    start_alone(lab, "bert").accept(code)
    assert anna.stop() == 0
    (anna.data_dir / "team/invites.json").write_text("{")
    assert "restore it from a backup" in startup_error(anna)

    restore_file(anna, "team/invites.json")

    anna.restart()
    lab.wait_for(lambda: anna.stream("invites") == [])


def test_cloned_device_joins_again_without_its_data_directory(
    team: tuple[NodeProcess, UnconfiguredNode],
) -> None:
    owner, anna = team
    assert "In a team, move the copy's whole data directory aside" in COPIED_KEY_DETAIL

    move_aside(anna.data_dir)

    join_again(anna, owner, nick="the-clone")


def test_owner_works_after_moving_the_recovery_key_away(
    lab: Lab, team: tuple[NodeProcess, UnconfiguredNode]
) -> None:
    owner, anna = team
    advice = owner.run_in_process("team").stdout

    os.rename(find(r"Move\s+(\S+)", advice), lab.home / "safe")

    assert owner.stop() == 0
    anna.restart()
    assert_starts_as_protected_member(owner, anna)


def test_computer_that_was_started_as_a_server_can_join_after_deleting_its_options(
    lab: Lab, team: tuple[NodeProcess, UnconfiguredNode]
) -> None:
    owner, _ = team
    cara = start_alone(lab, "cara", "--server", "--no-certificate")
    advice = cara.run_in_process("invite", "--yes").last_line
    assert cara.stop() == 0

    os.unlink(find(r"stop the node and delete (\S+)", advice))

    cara.options = tuple(
        each for each in cara.options if each not in ("--server", "--no-certificate")
    )
    join_again(cara, owner)


def test_removed_server_that_never_joined_is_added_after_deleting_its_directory(
    lab: Lab,
) -> None:
    team = TeamBuilder.of("olga")
    team.add_server("hub")
    team.remove("hub")
    team.install("hub", lab.home / "hub")
    shutil.rmtree(lab.home / "hub" / "team")
    (owner,) = lab.start_team(team, "olga")
    owner.say(SECRET)
    server = start_server(lab, "hub")
    advice = paste_server_code(owner, server.code()).last_line
    assert "delete its data directory if it never joined" in advice

    server.destroy()

    server.start()
    add_server(owner, server)
    lab.wait_for(lambda: server.entries() == owner.entries())
    assert server.request("info")["serf"]["encrypted"]


# --- A member with a shared key -------------------------------------------------------


@pytest.mark.promise("strangers")
@pytest.mark.parametrize("is_deleted", [False, True])
def test_member_that_lost_its_keyring_works_with_a_copy_from_another(
    cluster: tuple[NodeProcess, NodeProcess], is_deleted: bool
) -> None:
    seed, anna = cluster
    keyring = anna.data_dir / "keyring.json"
    if is_deleted:
        keyring.unlink()
        pattern = r"copy the cluster's keyring to (\S+)\."
    else:
        keyring.write_text("[]")
        pattern = r"(\S+) is not a valid keyring.* Replace it with a copy from another"

    shutil.copy(seed.data_dir / "keyring.json", find(pattern, startup_error(anna)))

    assert_starts_as_protected_member(anna, seed)


def test_member_stays_closed_while_its_keyring_is_replaced_with_a_new_one(
    cluster: tuple[NodeProcess, NodeProcess],
) -> None:
    seed, anna = cluster
    advice = anna.run_in_process("keygen", "--write").last_line

    move_aside(find(r"(\S+) already exists.* move the file away", advice))

    assert "had a key" in startup_error(anna)
    assert anna.run_in_process("keygen", "--write").returncode == 0
    assert seed.stop() == 0
    shutil.copy(anna.data_dir / "keyring.json", seed.data_dir)
    seed.restart()
    assert_starts_as_protected_member(anna, seed)


def test_member_uses_its_encrypt_key_after_deleting_an_outdated_keyring(
    lab: Lab, cluster: tuple[NodeProcess, NodeProcess]
) -> None:
    seed, anna = cluster
    (key,) = json.loads((seed.data_dir / "keyring.json").read_bytes())
    config = lab.home / "serf.json"
    config.write_text(json.dumps({"encrypt_key": key}))
    lab.install_key(random_key(), "anna")
    anna.options += ("--config", str(config))
    anna.restart()
    assert anna.stop() == 0

    os.unlink(find(r"because (\S+) has other keys; delete that file", anna.output()))

    assert_starts_as_protected_member(anna, seed)


@pytest.mark.parametrize("has_backup", [False, True])
def test_member_with_a_damaged_or_cloned_identity_gets_a_new_one_or_its_own_back(
    cluster: tuple[NodeProcess, NodeProcess], has_backup: bool
) -> None:
    seed, anna = cluster
    (anna.data_dir / "identity.json").write_text("{")
    assert "restore it from a backup, or move it aside" in startup_error(anna)
    assert "move its identity.json aside" in COPIED_KEY_DETAIL

    if has_backup:
        restore_file(anna, "identity.json")
    else:
        move_aside(anna.data_dir / "identity.json")

    assert_starts_as_protected_member(anna, seed)


def test_member_fetches_its_history_after_a_foreign_database_is_moved_elsewhere(
    cluster: tuple[NodeProcess, NodeProcess],
) -> None:
    seed, anna = cluster
    (anna.data_dir / "gossipchat.db").write_bytes(b"garbage" * 1000)

    move_aside(find(r"(\S+) is not a .*: move it elsewhere", startup_error(anna)))

    assert_starts_as_protected_member(anna, seed)
    assert "data_damaged" in anna.warning_codes()


def test_member_repairs_its_database_after_a_backup_has_found_it_corrupt(
    lab: Lab, cluster: tuple[NodeProcess, NodeProcess]
) -> None:
    seed, anna = cluster
    path = anna.data_dir / "gossipchat.db"
    with closing(sqlite3.connect(path)) as database:
        query = "SELECT rootpage FROM sqlite_schema WHERE name = 'follows'"
        (page,) = database.execute(query).fetchone()
        (page_size,) = database.execute("PRAGMA page_size").fetchone()
    with path.open("r+b") as file:
        file.seek((page - 1) * page_size)
        file.write(bytes(page_size))
    advice = anna.run_in_process("backup", str(lab.home / "new.zip")).last_line

    os.unlink(anna.data_dir / find(r"delete (\S+), and start", advice))
    assert_starts_as_protected_member(anna, seed)
    old_file = find(r"moved to (\S+);.* delete the file once a restart", anna.output())

    with closing(connect(path, mode="ro")) as database:
        lab.wait_for(lambda: not get_mark(database, "salvage"))
    assert anna.stop() == 0
    anna.restart()
    assert "data_damaged" not in anna.warning_codes()
    os.unlink(old_file)
    assert_protected_member(anna, seed)


@pytest.mark.parametrize("name", ["gossipchat.db", "kv.db"])
@pytest.mark.parametrize("is_put_back", [False, True])
def test_member_whose_database_has_vanished_works_once_it_is_back_or_after_a_restart(
    lab: Lab, cluster: tuple[NodeProcess, NodeProcess], name: str, is_put_back: bool
) -> None:
    seed, anna = cluster
    write = ("kv", "put", "flag", "on") if name == "kv.db" else ("say", "lobby", "hi")
    anna.restart()
    assert anna.run_in_process(*write).returncode == 0
    move_aside(anna.data_dir / name)
    advice = anna.run_in_process(*write).last_line
    assert "put the file back, or restart the node" in advice

    if is_put_back:
        os.rename(anna.data_dir / f"{name}.aside", anna.data_dir / name)
    else:
        anna.stop()
        anna.restart()

    lab.wait_for(lambda: anna.run_in_process(*write).returncode == 0)
    assert_protected_member(anna, seed)
    assert ("data_damaged" in anna.warning_codes()) != is_put_back


def test_member_whose_format_cannot_be_read_starts_in_another_directory(
    lab: Lab, cluster: tuple[NodeProcess, NodeProcess]
) -> None:
    seed, anna = cluster
    with closing(sqlite3.connect(anna.data_dir / "gossipchat.db")) as database:
        database.execute("PRAGMA user_version = 1")
    assert "run the release that wrote it" in startup_error(anna)

    anna.data_dir = lab.home / "another"
    anna.restart()
    pattern = r"copy keyring.json from a member to (\S+), then restart"
    lab.wait_for(lambda: re.search(pattern, anna.output()))
    assert anna.texts() == []
    shutil.copy(seed.data_dir / "keyring.json", find(pattern, anna.output()))
    assert anna.stop() == 0

    assert_starts_as_protected_member(anna, seed)


def test_backup_is_restored_after_the_directory_is_moved_aside(
    cluster: tuple[NodeProcess, NodeProcess],
) -> None:
    seed, anna = cluster
    advice = anna.run_in_process("restore", str(backup_of(anna))).last_line

    move_aside(find(r"(\S+) is not empty.* move the directory aside", advice))

    assert anna.run_in_process("restore", str(backup_of(anna))).returncode == 0
    assert_starts_as_protected_member(anna, seed)


def test_member_stops_warning_after_its_former_advertise_option_is_deleted(
    cluster: tuple[NodeProcess, NodeProcess],
) -> None:
    seed, anna = cluster
    (anna.data_dir / "advertise.json").write_text('"192.0.2.1"')
    anna.restart()
    advice = anna.run_in_process("status").stdout
    assert anna.stop() == 0

    os.unlink(find(r"or delete (\S+) and restart", advice))

    assert_starts_as_protected_member(anna, seed)
    assert "network_setup" not in anna.warning_codes()


def test_web_ui_gets_a_new_certificate_after_a_damaged_one_is_deleted(
    cluster: tuple[NodeProcess, NodeProcess],
) -> None:
    seed, anna = cluster
    (anna.data_dir / "web.pem").write_text("garbage")
    anna.options += ("--web=tcp:0:interface=0.0.0.0",)

    os.unlink(find(r"certificate (\S+):.* delete it", startup_error(anna)))

    assert_starts_as_protected_member(anna, seed)
    assert (anna.data_dir / "web.pem").exists()
