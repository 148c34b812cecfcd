"""
The command `gossipchat`: every sub-command.

To add one, add a function here and an example to examples.py. Most send the node the
request of the same name (api/requests.py), whose fields are their options.
"""

from __future__ import annotations

import base64
import functools
import itertools
import json
import os
import re
import select
import shlex
import shutil
import signal
import sys
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import click
from msgspec import Struct

from gossipchat import __version__
from gossipchat.cli.completion import (
    SHELLS,
    TakesNodeOptions,
    folders,
    nicks,
    places,
    script,
)
from gossipchat.cli.completion import members as members_known
from gossipchat.cli.examples import EXAMPLES
from gossipchat.cli.node import run_node
from gossipchat.client.connection import (
    Client,
    JsonObject,
    connect,
    default_data_dir,
    error_from_response,
)
from gossipchat.client.formatting import (
    escape_controls,
    format_event,
    format_health_problems,
    format_info,
    format_log_record,
    format_member_change,
    format_message,
    format_private_room,
    format_query_reply,
    format_room_member,
    format_room_modes,
    format_status,
    format_tags,
    format_user_change,
    keys_table,
    members_table,
    rooms_table,
    users_table,
    wrap_text,
)
from gossipchat.errors import NodeStoppedError, RateLimitError, RefusedError, UsageError
from gossipchat.types import escape_invisible, is_blank

Command = Callable[..., None]
Parameter = Callable[[Any], Any]
"""What click makes of an option or argument: a decorator of the function."""

KEY_BYTES = 32

UNSAFE_JSON_CHARACTERS = re.compile("[\x7f-\x9f\ud800-\udfff\u2028\u2029]")
"""What JSON may hold as it is, and a terminal or a line reader would stumble over."""


@click.group(invoke_without_command=True)
@click.help_option("-h", "--help")  # not for commands: `say ops df -h` wants no help
@click.version_option(__version__, message="gossipchat %(version)s")
@click.pass_context
def gossipchat(context: click.Context) -> None:
    """Chat and cluster membership without a server.

    `gossipchat node` runs a node, `gossipchat chat` talks; the other commands ask
    the node that runs on --data DIR.
    """
    if context.invoked_subcommand is None:
        click.echo(context.get_help(), err=True)
        context.exit(2)


# --- What the sub-commands have in common.


def _data(context: object, parameter: object, value: str | None) -> Path:
    if value == "":  # as from a variable that is not set
        raise click.BadParameter("it is empty, and wants a directory")
    data = default_data_dir() if value is None else os.path.expanduser(value)
    return Path(data).absolute()


def _proper(context: object, parameter: object, value: Any) -> str | None:
    """What was typed as one text. Bytes that are no UTF-8 are replaced: nobody else
    could read them."""
    text = " ".join(value) if isinstance(value, tuple) else value
    return text and text.encode("utf-8", "surrogateescape").decode("utf-8", "replace")


DATA_HELP = f"The node's data directory.  [default: {default_data_dir()}]"
JSON_HELP = "One JSON object a line."
DATA = click.option(
    "--data",
    callback=_data,
    shell_complete=folders,
    metavar="DIR",
    help=DATA_HELP,
)
JSON = click.option("--json", "as_json", is_flag=True, help=JSON_HELP)
FOLLOW = click.option("--follow", "-f", is_flag=True, help="Go on with what comes.")
LIMIT = click.option(
    "--limit", type=click.IntRange(1, 1000), default=50, show_default=True
)
NICK = click.option(
    "--nick", callback=_proper, help="Who says it.  [default: the node's nick]"
)
TOKEN = click.option(
    "--token", callback=_proper, help="Done once, however often this is repeated."
)
ROOM = click.argument("room", callback=_proper, shell_complete=places)
ID = click.argument("target", metavar="ID", callback=_proper)
TEXT = click.argument("text", nargs=-1, required=True, callback=_proper)
NAME = click.argument("name")
MEMBER = click.argument("name", shell_complete=members_known)
PAYLOAD = click.argument("payload", required=False)


class Session(Struct, frozen=True):
    """A node that is asked, and how its answers are printed."""

    client: Client
    as_json: bool

    def show(self, item: JsonObject, text: str | None) -> None:
        """Print *item* for scripts or *text* for people, who are spared None."""
        if self.as_json:
            put_json(item)
        elif text is not None:
            put_wrapped(text)

    def lines(
        self,
        do: str,
        line: Callable[[JsonObject], str | None],
        fits: Callable[[JsonObject], bool] = bool,
        **given: object,
    ) -> None:
        """
        Print what the request *do* brings as it comes, as *line* has it, if it *fits*.
        What is followed goes on when the node is started again.
        """
        while True:
            try:
                for item in filter(fits, self.client.stream(do, **given)):
                    self.show(item, line(item))
                    if do == "tail":
                        given["since"] = item["n"]
                return
            except NodeStoppedError as problem:
                if not given.get("follow"):
                    raise
                print(f"gossipchat: {escape_controls(str(problem))}", file=sys.stderr)
                self.client.wait_for_node()

    def table(
        self,
        do: str,
        table: Callable[[list[JsonObject]], list[str]],
        fits: Callable[[JsonObject], bool] = bool,
    ) -> None:
        """Print all that the request *do* brings, if it *fits*, as one *table*."""
        items = list(filter(fits, self.client.stream(do)))
        for line in map(json_line, items) if self.as_json else table(items):
            (put if self.as_json else put_wrapped)(line)


def asking(
    name: str, *parameters: Parameter, help: str | None = None
) -> Callable[[Command], click.Command]:
    """The sub-command *name*, which asks a node; it gets a Session first."""

    def decorate(function: Command) -> click.Command:
        @functools.wraps(function)
        def run(data: Path, as_json: bool, **given: Any) -> None:
            with connect(data) as client:
                client.output_fd = sys.stdout.fileno()
                function(Session(client, as_json), **given)

        command: Command = run
        for parameter in reversed((*parameters, DATA, JSON)):
            command = parameter(command)
        return gossipchat.command(name, help=help)(command)

    return decorate


def put(text: str) -> None:
    """Print *text*, and have it read at once."""
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


def put_wrapped(text: str) -> None:
    """Print *text* for people, in rows that a terminal has no need to break."""
    if sys.stdout.isatty():
        text = wrap_text(text, shutil.get_terminal_size().columns)
    put(text)


def put_json(item: JsonObject) -> None:
    """Print *item* as one line."""
    put(json_line(item))


def json_line(item: JsonObject) -> str:
    """*item* in characters that standard output has, and no reader stumbles over."""
    ascii_only = (sys.stdout.encoding or "").lower().replace("-", "") != "utf8"
    line = json.dumps(item, ensure_ascii=ascii_only)
    return UNSAFE_JSON_CHARACTERS.sub(lambda found: f"\\u{ord(found[0]):04x}", line)


# --- Talking.


@asking("say", ROOM, TEXT, NICK, TOKEN)
def say(session: Session, text: str, token: str | None, **given: str | None) -> None:
    """Say TEXT in ROOM, or privately to @NICK.

    Prints its id once it is on disk.

    With - for TEXT each line of standard input is said as it comes, no faster than
    the node takes it.
    """
    if text != "-":
        put_json(session.client.request("say", text=text, token=token, **given))
    elif token is not None:
        raise click.UsageError("--token is for one text, and - may bring many")
    else:
        say_lines(session.client, sys.stdin.fileno(), given)


def speaking(name: str, help: str, *parameters: Parameter) -> None:
    """The sub-command *name*: the request of that name, whose answer is an id."""

    @asking(name, *parameters, NICK, TOKEN, help=help)
    def speak(session: Session, **given: str | None) -> None:
        put_json(session.client.request(name, **given))


speaking("me", 'Say in ROOM what you do: "* alice waves".', ROOM, TEXT)
speaking("notice", "Say TEXT in ROOM as programs do, who want no answer.", ROOM, TEXT)
speaking("topic", 'Set the topic of ROOM; "" for TEXT removes it.', ROOM, TEXT)
speaking("edit", "Put TEXT in the place of your line ID.", ID, TEXT)
speaking("redact", "Take back your line or reaction ID: it is hidden then.", ID)
speaking(
    "react",
    "Answer the line ID with EMOJI.",
    ID,
    click.argument("text", metavar="EMOJI", callback=_proper),
)


# --- Rooms and their rules.


@asking(
    "room",
    ROOM,
    click.argument("nicks", metavar="[NICK]...", nargs=-1),
    click.option("--private", is_flag=True, help="Its members alone can read it."),
    click.option("--topic", metavar="TEXT", callback=_proper, help="What it is about."),
    click.option("--join", is_flag=True, help="Take an invitation to a private room."),
    click.option("--leave", is_flag=True, help="Decline it, or be a member no more."),
    click.option(
        "--recreate",
        "again",
        is_flag=True,
        help="Leave it for a new one with the NICKs.",
    ),
)
def room(session: Session, nicks: tuple[str, ...], again: bool, **given: Any) -> None:
    """Make ROOM, or see who can read a private one.

    A private room is written '&family', with quotes for the shell.
    """
    if nicks and not again:
        raise click.UsageError("NICKs go with --again; invite-to invites them")
    if again and not nicks:
        members = session.client.request("room", room=given["room"]).get("members", [])
        names = " ".join(shlex.quote(format_room_member(one)) for one in members)
        raise click.UsageError(f"--again needs those who come along, of: {names}")
    answer = session.client.request("room", recreate=nicks if again else None, **given)
    name = shlex.quote(escape_controls(answer["room"]))
    commands = {
        "join": f"gossipchat room {name} --join",
        "leave": "--leave",
        "invite": f"gossipchat invite-to {name}",
        "kick": f"gossipchat kick {name}",
    }
    rows = [f"{escape_controls(answer['room'])} can be read on every node"]
    if "members" in answer:
        rows = format_private_room(answer, commands)
    if answer["topic"]:
        rows.append(f"topic: {escape_controls(answer['topic'])}")
    if given["private"]:
        rows.append(f"to let somebody in: {commands['invite']} NICK")
    if again:
        rows.append(
            f"you have left {escape_controls(given['room'])}; the new room is {name}"
        )
    session.show(answer, "\n".join(rows))


@asking(
    "mode",
    ROOM,
    click.argument("modes", nargs=-1, callback=_proper),
    NICK,
    help="The rules of ROOM, or change them: `mode lobby +mo anna`, as on IRC.",
)
def mode(session: Session, room: str, modes: str, nick: str | None) -> None:
    """Letters and their values are joined to what IRC has behind MODE."""
    answer = session.client.request("mode", room=room, text=modes or None, nick=nick)
    session.show(answer, "\n".join(format_room_modes(answer)))


WHO = click.argument("user", metavar="NICK", callback=_proper, shell_complete=nicks)


@asking(
    "kick",
    ROOM,
    WHO,
    click.argument("text", metavar="[WHY]", nargs=-1, callback=_proper),
    NICK,
    help="Put NICK out of ROOM.",
)
def kick(session: Session, **given: str | None) -> None:
    """Only operators may."""
    put_json(session.client.request("kick", **given))


@asking(
    "invite-to",
    ROOM,
    WHO,
    click.option(
        "--history",
        is_flag=True,
        help="They may read what was said in a private room before.",
    ),
    NICK,
    help="Let NICK into ROOM, whatever its rules are.",
)
def invite_to(session: Session, **given: str | None) -> None:
    """Where +i holds, only operators may."""
    put_json(session.client.request("invite_to", **given))


# --- Reading.


@asking(
    "tail",
    click.argument("room", required=False, callback=_proper, shell_complete=places),
    click.option(
        "--since", type=click.IntRange(min=0), metavar="N", help="After line N."
    ),
    FOLLOW,
)
def tail(session: Session, room: str | None, **given: Any) -> None:
    """The last 20 lines (of ROOM), in order of arrival."""
    line = functools.partial(format_message, show_room=room is None)
    if given["follow"] and given["since"] is None:
        given["since"] = session.client.latest_message_number()
    session.lines("tail", line, room=room, **given)


@asking(
    "history",
    ROOM,
    click.option("--before", metavar="ID", callback=_proper, help="Lines before it."),
    LIMIT,
    click.option("--all", is_flag=True, help="Entries of every kind."),
)
def history(session: Session, **given: Any) -> None:
    """The last lines of ROOM, alike on all nodes.

    In the one order that all nodes show, oldest first.
    """
    session.lines("history", format_message, display=not session.as_json, **given)


@asking(
    "search",
    click.argument("words", nargs=-1, required=True, callback=_proper),
    click.option(
        "--room",
        callback=_proper,
        shell_complete=places,
        help="Only there, or only with @NICK.",
    ),
    LIMIT,
)
def search(session: Session, room: str | None, **given: Any) -> None:
    """The newest lines that hold all WORDS, oldest first."""
    line = functools.partial(format_message, show_room=room is None)
    session.lines("search", line, room=room, display=not session.as_json, **given)


@asking("rooms")
def rooms(session: Session) -> None:
    """The rooms that somebody has spoken in."""
    session.table("rooms", rooms_table)


PLACE = click.argument(
    "room", metavar="ROOM|@NICK", callback=_proper, shell_complete=places
)


@asking("mute", PLACE)
def mute(session: Session, room: str) -> None:
    """See nothing more of ROOM or @NICK.

    They are hidden from your terminal, and kept as ever.
    """
    show_muted(session, session.client.request("mute", room=room))


@asking("unmute", PLACE)
def unmute(session: Session, room: str) -> None:
    """See ROOM or @NICK again."""
    show_muted(session, session.client.request("unmute", room=room))


def show_muted(session: Session, answer: JsonObject) -> None:
    """Print all that is muted now."""
    muted = ", ".join(map(escape_controls, answer["muted"]))
    session.show(answer, f"muted: {muted or 'nobody, nothing'}")


@asking("nick", click.argument("nick"))
def nick(session: Session, nick: str) -> None:
    """Be called NICK from now on."""
    answer = session.client.request("nick", nick=nick)
    session.show(answer, f"you are {escape_controls(answer['nick'])} now")


@gossipchat.command("account")
@click.argument("operation", type=click.Choice(["add", "remove", "list"]))
@click.argument("name", required=False, callback=_proper)
@DATA
@JSON
def account(operation: str, name: str | None, data: Path, as_json: bool) -> None:
    """Accounts with which IRC clients log in to the node of --data DIR.

    add reads the password from standard input. The node need not run.
    """
    from gossipchat.node.user_files import Accounts

    accounts = Accounts(data)
    if operation != "list" and not name:
        raise UsageError(f"account {operation}: name the account")
    if operation == "add":
        accounts.add(name or "", _password())
    elif operation == "remove":
        accounts.remove(name or "")
    names = accounts.names
    if as_json:
        put_json({"accounts": names})
    else:
        put(f"accounts: {', '.join(map(escape_controls, names)) or 'none'}")


def _password() -> str:
    """One line of standard input; not shown where that is a terminal."""
    if sys.stdin.isatty():
        return str(click.prompt("Password", hide_input=True, confirmation_prompt=True))
    return sys.stdin.readline().rstrip("\r\n")


@asking("users", FOLLOW)
def users(session: Session, follow: bool) -> None:
    """Who is logged in, and where."""
    if follow:
        session.lines("users", format_user_change, follow=True)
    else:
        session.table("users", users_table)


@asking("receipt", ID)
def receipt(session: Session, target: str) -> None:
    """Who has the message ID on disk, as they say themselves."""
    answer = session.client.request("receipt", target=target)
    have, of, members = answer["have"], answer["of"], answer["members"]
    some = f" (of {members} members only these are counted)" if members > of else ""
    names = ", ".join(map(escape_invisible, have))
    session.show(answer, f"{len(have)}/{of}{some}: {names}".rstrip(": "))


# --- The cluster; events, queries, keys and tags are Serf's.


@asking(
    "members",
    FOLLOW,
    click.option("--status", metavar="REGEX", help="Only those: alive, dead, ..."),
    click.option(
        "--tag",
        "tags",
        multiple=True,
        metavar="KEY=REGEX",
        help="Only those whose tag is that as a whole; all of several.",
    ),
    click.option("--name", metavar="REGEX", help="Only those whose whole name fits."),
)
def members(session: Session, follow: bool, **given: Any) -> None:
    """Who is in the cluster, and how they are."""
    fits = _member_filter(**given)
    if follow:
        session.lines("members", format_member_change, fits, follow=True)
    else:
        session.table("members", members_table, fits)


SERFS_WORD = {"dead": "failed"}
"""What Serf calls a status of ours, for the scripts that ask for it."""


def _member_filter(
    status: str | None, tags: tuple[str, ...], name: str | None
) -> Callable[[JsonObject], bool]:
    """Whether a member is asked for: each expression fits a whole value, as Serf's."""
    wanted = {
        key: _expression("--tag", value)
        for key, value in _pairs(tags, "--tag needs KEY=REGEX").items()
    }
    of_status = _expression("--status", ".*" if status is None else status)
    of_name = _expression("--name", ".*" if name is None else name)

    def fits(member: JsonObject) -> bool:
        how = member["status"]
        return (
            any(map(of_status.fullmatch, (how, SERFS_WORD.get(how, how))))
            and of_name.fullmatch(member["name"]) is not None
            and all(
                one.fullmatch(member["tags"].get(key, ""))
                for key, one in wanted.items()
            )
        )

    return fits


def _expression(option: str, text: str) -> re.Pattern[str]:
    try:
        return re.compile(text, re.DOTALL)
    except re.error as mistake:
        raise click.UsageError(f"{option} {text}: {mistake}") from None


@asking(
    "status",
    click.option("--check", is_flag=True, help="Fail, too, unless all is whole."),
)
def status(session: Session, check: bool) -> None:
    """How the node is doing; fails while none is up."""
    answer = session.client.request("status")
    if not check:
        session.show(answer, "\n".join(format_status(answer)))
    elif answer["healthy"]:
        session.show(answer, f"whole: {answer['members']['alive']} alive")
    else:
        session.show(answer, None)
        raise RefusedError(f"not whole: {format_health_problems(answer)}")


@asking("info")
def info(session: Session) -> None:
    """How the node is set up: handlers, tags, clocks, queues."""
    answer = session.client.request("info")
    session.show(answer, "\n".join(format_info(answer)))


@asking(
    "monitor",
    click.option(
        "--level",
        default="info",
        show_default=True,
        metavar="LEVEL",
        help="debug, info, warn or error, whatever the node's own is.",
    ),
)
def monitor(session: Session, level: str) -> None:
    """The node's log: its last lines, then those that come."""
    session.lines("monitor", format_log_record, level=level, follow=True)


@asking("join", click.argument("seeds", metavar="HOST:PORT", nargs=-1, required=True))
def join(session: Session, seeds: tuple[str, ...]) -> None:
    """Join the cluster of who lives at HOST:PORT, once."""
    answer = session.client.request("join_cluster", seeds=list(seeds))
    session.show(answer, f"joined: {answer['joined']} answered")


@asking("leave")
def leave(session: Session) -> None:
    """Leave the cluster, and end the node.

    Gracefully: returns when the others know; then the node ends.
    """
    session.client.request("leave")
    if not session.as_json:
        put(f"{escape_controls(session.client.hello['name'])} has left")


@asking("forget", MEMBER)
def forget(session: Session, name: str) -> None:
    """Forget the dead member NAME, on all nodes."""
    session.client.request("forget", name=name)
    if not session.as_json:
        put(f"{escape_controls(name)} is forgotten")


@asking("event", NAME, PAYLOAD)
def event(session: Session, name: str, payload: str | None) -> None:
    """Send all members the event NAME, with PAYLOAD."""
    sent = session.client.request("event", name=name, payload=_packed(payload))
    session.show(sent, f"event {escape_controls(name)} is on its way")


@asking("events", FOLLOW)
def events(session: Session, follow: bool) -> None:
    """The user events that came lately."""
    session.lines("events", format_event, follow=follow)


@asking(
    "query",
    NAME,
    PAYLOAD,
    click.option(
        "--timeout",
        type=click.FloatRange(min=0, min_open=True, max=3600),
        metavar="S",
        help="Seconds to wait for answers.  [default: Serf's, by the cluster's size]",
    ),
    click.option(
        "--node",
        "nodes",
        multiple=True,
        metavar="NAME",
        shell_complete=members_known,
        help="Only this member.",
    ),
    click.option(
        "--tag",
        "tags",
        multiple=True,
        metavar="KEY=REGEX",
        help="Only members whose tags match (RE2, not anchored); all of several.",
    ),
)
def query(
    session: Session, payload: str | None, tags: tuple[str, ...], **given: Any
) -> None:
    """Ask all members NAME, with PAYLOAD.

    Prints who has the question, and what they answer, as it comes.
    """
    count = {True: 0, False: 0}

    def line(reply: JsonObject) -> str:
        count[reply["ack"]] += 1
        return format_query_reply(reply)

    given["tags"] = _pairs(tags, "--tag needs KEY=REGEX")
    session.lines("query", line, payload=_packed(payload), **given)
    if not session.as_json:
        put(f"{count[True]} have it, {count[False]} answered")


TOLD_UNDER_THE_OLD = (
    "gossipchat: whoever has the old key can read the new one now; if the old one was"
    " stolen, copy a new key ring to each machine instead (docs/how-to/deploy.md)"
)


@asking(
    "keys",
    click.argument(
        "operation", type=click.Choice(["list", "install", "use", "remove"])
    ),
    click.argument("key", required=False),
)
def keys(session: Session, operation: str, key: str | None) -> None:
    """The cluster's keys, on all members at once.

    install KEY everywhere, then use it, then remove the old one. With - for KEY it is
    the first line of standard input, so that no other user sees it among the processes.

    No cure for a stolen key: KEY travels under the old one, which the thief has.
    Copy a new key ring to each machine instead (docs/how-to/deploy.md).
    """
    if (key is None) != (operation == "list"):
        wants = "takes no KEY" if operation == "list" else "needs a KEY"
        raise click.UsageError(f"`keys {operation}` {wants}")
    if key == "-":
        key = sys.stdin.readline()
    outcome = session.client.request("keys", operation=operation, key=key)
    session.show(outcome, "\n".join(keys_table(outcome)))
    if operation == "install":
        print(TOLD_UNDER_THE_OLD, file=sys.stderr)
    silent = outcome["members"] - outcome["responded"]
    problems = [
        f"{escape_invisible(one)}: {what}" for one, what in outcome["errors"].items()
    ]
    if silent > 0:
        problems.append(f"{silent} of {outcome['members']} members did not answer")
    if problems and operation != "list":
        raise RefusedError(
            f"keys {operation} is not done everywhere: {'; '.join(problems)};"
            " see `gossipchat keys list`, and repeat it"
        )


@asking(
    "tags",
    click.argument("action", type=click.Choice(["set", "remove"])),
    click.argument("tags", nargs=-1, required=True),
)
def tags(session: Session, action: str, tags: tuple[str, ...]) -> None:
    """Change this node's tags, until its next start.

    `tags set K=V...` or `tags remove K...`
    """
    remove = action == "remove"
    change = list(tags) if remove else _pairs(tags, "`tags set` needs KEY=VALUE")
    answer = session.client.request("tags", **{action: change})
    session.show(answer, escape_controls(format_tags(answer["tags"])) or "no tags")


@asking("reachability")
def reachability(session: Session) -> None:
    """Ask all members to ack.

    Fails when one that should be alive does not.
    """
    found = session.client.request("reachability")
    acked, silent = (
        list(map(escape_invisible, found[how])) for how in ("acked", "unresponsive")
    )
    lines = [f"{name} has acked" for name in acked]
    session.show(found, "\n".join([*lines, *(f"{name} has not" for name in silent)]))
    if silent:
        raise RefusedError(
            f"{len(silent)} of {len(acked) + len(silent)} living members did not ack:"
            f" {', '.join(silent)}; see whether UDP to them is let through, both ways"
        )


@asking(
    "rtt",
    click.argument("a", shell_complete=members_known),
    click.argument("b", required=False, shell_complete=members_known),
)
def rtt(session: Session, a: str, b: str | None) -> None:
    """The round trip from A to B (or this node), by coordinates."""
    answer = session.client.request("rtt", a=a, b=b)
    ends = f"{escape_controls(answer['from'])} to {escape_controls(answer['to'])}"
    session.show(answer, f"{ends}: {answer['ms']:.3f} ms")


def _pairs(given: Iterable[str], mistake: str) -> dict[str, str]:
    """Each ``KEY=VALUE``; the program ends with *mistake* for what is none."""
    parts = [one.partition("=") for one in given]
    if not all(key and equals for key, equals, _ in parts):
        raise click.UsageError(mistake)
    return {key: value for key, _, value in parts}


def _packed(payload: str | None) -> str | None:
    """*payload*, whatever its bytes, as the socket wants it."""
    if payload is None:
        return None
    return base64.b64encode(payload.encode("utf-8", "surrogateescape")).decode("ascii")


# --- What needs no node: to run one, to talk through one, to make its key.

NODE_OPTIONS = click.argument(
    "options", nargs=-1, type=click.UNPROCESSED, metavar="[NODE OPTIONS]..."
)


@gossipchat.command(
    "node",
    cls=TakesNodeOptions,
    context_settings={"ignore_unknown_options": True, "help_option_names": []},
    add_help_option=False,
)
@NODE_OPTIONS
def node(options: tuple[str, ...]) -> None:
    """Run a node; `gossipchat node --help` lists its options.

    The same as `twistd -n --pidfile= gossipchat [options]`.
    """
    run_node(options)


@gossipchat.command(
    "chat",
    cls=TakesNodeOptions,
    context_settings={"ignore_unknown_options": True},
)
@DATA
@click.option("--plain", is_flag=True, help="Line by line, as for screen readers.")
@NODE_OPTIONS
def chat(data: Path, plain: bool, options: tuple[str, ...]) -> None:
    """Talk, in this terminal.

    Talks through the node that runs on --data DIR; if there is none, one is started
    with the NODE OPTIONS (`gossipchat node --help`), for as long as you talk.
    """
    # Python drops an exception that comes while an import cleans up
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    from gossipchat.tui.main import chat_on

    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})
    chat_on(data, options, plain)


@gossipchat.command(
    "web",
    cls=TakesNodeOptions,
    context_settings={"ignore_unknown_options": True},
)
@DATA
@click.option("--link", is_flag=True, help="Print a link with a key in it instead.")
@NODE_OPTIONS
def web(data: Path, link: bool, options: tuple[str, ...]) -> None:
    """Open the page in your browser.

    It is that of the node that runs on --data DIR; if there is none, one is started
    with the NODE OPTIONS (`gossipchat node --help`), and stays. --link is for people
    whom the node can't recognize: in a container, or another user of the machine.
    """
    from gossipchat.cli.web import show_page

    for line in show_page(data, options, link):
        put(line)


YES = click.option("--yes", is_flag=True, help="Open the node to the network first.")


@asking("invite", YES)
def invite(session: Session, yes: bool) -> None:
    """Print the line that lets another machine into this cluster."""
    from gossipchat.cli.invitations import invite

    answer = invite(session.client, yes)
    if not session.as_json and sys.stderr.isatty():
        click.echo(INVITED, err=True)
    session.show(answer, answer["code"])


INVITED = """On the other machine say `gossipchat accept`, and paste this line there.
Whoever has it can join and read everything but private messages.
Firewalls must let port 7946 through, UDP and TCP.
"""


@gossipchat.command("accept", context_settings={"ignore_unknown_options": True})
@DATA
@click.option("--plain", is_flag=True, help="Line by line, as for screen readers.")
@NODE_OPTIONS
def accept(data: Path, plain: bool, options: tuple[str, ...]) -> None:
    """Join the cluster that you are invited to, and talk.

    Asks for the line that `gossipchat invite` has printed on the other machine. What
    it says is kept: tomorrow `gossipchat chat` is enough.
    """
    from gossipchat.cli.invitations import accept

    if sys.stdin.isatty():
        click.echo(
            "The line that `gossipchat invite` has printed: ", nl=False, err=True
        )
    accept(data, options, sys.stdin.readline(), plain)


@gossipchat.command("demo")
@click.option(
    "--nodes",
    type=click.IntRange(3, 9),
    default=5,
    show_default=True,
    help="How many.",
)
@click.option("--web", is_flag=True, help="Show it in your browser, too.")
@click.option("--script", is_flag=True, help="Play the whole show, in plain lines.")
@click.option(
    "--keep",
    metavar="DIR",
    type=click.Path(path_type=Path),
    help="Have the nodes' folders in DIR, and leave them there.",
)
def demo(nodes: int, web: bool, script: bool, keep: Path | None) -> None:
    """Break a cluster on this machine, and see it heal.

    Starts real nodes, which one can kill, freeze and cut off. Nothing of it stays.
    """
    from gossipchat.demo.main import run_demo

    run_demo(nodes, script, web, keep)


@gossipchat.command("keygen")
@DATA
@JSON
@click.option("--write", is_flag=True, help="Make DIR/keyring.json of it.")
def keygen(data: Path, as_json: bool, write: bool) -> None:
    """Print a new cluster key, one line of base64."""
    key = base64.b64encode(os.urandom(KEY_BYTES)).decode("ascii")
    if not write:
        return put_json({"key": key}) if as_json else put(key)
    path = data / "keyring.json"
    try:
        with suppress(FileExistsError):  # what it is then, the next step tells
            data.mkdir(mode=0o700, parents=True)
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
        with os.fdopen(os.open(path, flags, 0o600), "w", encoding="ascii") as file:
            file.write(json.dumps([key]) + "\n")
    except FileExistsError:
        raise RefusedError(
            f"{path} is there already, and without it you are locked out of its"
            " cluster; move it away first if you mean it"
        ) from None
    except OSError as problem:
        raise RefusedError(f"can't write {path}: {problem.strerror}") from None
    if as_json:
        put_json({"keyring": str(path)})
    else:
        put(f"{path} is made; copy it to every node of the cluster")


@gossipchat.command("completion")
@click.argument("shell", type=click.Choice(SHELLS))
def completion(shell: str) -> None:
    """Print what SHELL runs to complete commands, rooms, nicks and members."""
    put(script(shell))


@gossipchat.command("version")
@DATA
@JSON
def version(data: Path, as_json: bool) -> None:
    """Print the version of this command."""
    if as_json:
        put_json({"gossipchat": __version__})
    else:
        put(f"gossipchat {__version__}")


for _name, _example in EXAMPLES.items():
    gossipchat.commands[_name].epilog = f"\b\nExample:\n  {_example}"


# --- `say ROOM -`: each line of standard input is said as it comes.

MAX_UNANSWERED = 256
"""Lines on their way at once. A node that is told much in a short time writes it in
batches, ten a second: waiting for each line would mean ten lines a second."""

MAX_LINE_BYTES = 64 * 1024
PIECE_BYTES = 65536


def say_lines(client: Client, source: int, fields: dict[str, Any]) -> None:
    """
    Say the lines of file descriptor *source*, and print an id for each, in order.

    What is there is sent at once, as one *chain*: when the node refuses a line, it
    refuses those behind it too, so nothing overtakes a line that came too fast and is
    said again. Raises the first refusal for good, with its line.
    """
    coming = _input_lines(client, source)
    waiting: deque[tuple[int, str]] = deque()
    at_once = MAX_UNANSWERED
    for chain in itertools.count():
        if not waiting:
            waiting.extend(next(coming, ()))
        if not waiting:
            return
        texts = [text for _, text in itertools.islice(waiting, at_once)]
        at_once = min(2 * at_once, MAX_UNANSWERED)
        asked = [client.send("say", text=one, chain=chain, **fields) for one in texts]
        for message in client.wait_for_responses(asked):
            if "error" not in message:
                put_json(message["ok"])
                waiting.popleft()
                continue
            problem = error_from_response(message)
            if not isinstance(problem, RateLimitError):
                line, _ = waiting[0]
                raise type(problem)(f"line {line} was not said: {problem}")
            time.sleep(problem.retry_after)
            at_once = 1
            break


def _input_lines(client: Client, source: int) -> Iterator[list[tuple[int, str]]]:
    """The lines of *source* as they come, with their numbers; empty ones say nothing.
    Raises GossipChatError when the node ends meanwhile."""
    count, rest, piece = 0, b"", b"\n"
    while piece:
        ready, _, _ = select.select([client.fileno(), source], [], [])
        if client.fileno() in ready:
            client.receive()
            continue
        piece = os.read(source, PIECE_BYTES)
        *whole, rest = (rest + piece).split(b"\n") if piece else (rest, b"")
        texts = [line.decode("utf-8", "replace").rstrip("\r") for line in whole]
        numbered = enumerate(texts, count + 1)
        if lines := [(n, text) for n, text in numbered if not is_blank(text)]:
            yield lines
        count += len(whole)
        if len(rest) > MAX_LINE_BYTES:
            raise RefusedError(f"line {count + 1} is too long to be said")
