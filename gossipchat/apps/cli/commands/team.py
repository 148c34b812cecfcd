"""Commands that show the team, and change its people, roles and devices."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import wraps
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

import click
from msgspec.structs import replace

from gossipchat.api import schema
from gossipchat.apps.cli.completion import complete_nicks
from gossipchat.apps.cli.group import TEAM, command
from gossipchat.apps.cli.out_of_date import confirm_out_of_date, out_of_date_option
from gossipchat.apps.cli.output import confirm
from gossipchat.apps.cli.parameters import clean_text
from gossipchat.apps.cli.session import NodeSession, pass_session
from gossipchat.base.errors import ConfirmationNeededError, UsageError
from gossipchat.chat.team.person import Role
from gossipchat.client.formatting.text import escape_controls, format_time

SHORT_ID_DIGITS = 12

DISCARD_ALL = "all"
"""The value of ``--discard`` that discards every earlier change. An admin can sign more
changes than anyone could review, or than one removal can preserve."""

MAX_KEY_FILE_BYTES = 4096

REMOVE_PERSON = (
    "This cannot be undone. To remove only a lost device, use --device NAME."
)

KEEPING_SIGN_INS = "This command keeps the sign-ins."
ENDING_SIGN_INS = "This command ends the sign-ins. With --keep-sign-ins, it keeps them."

Command = TypeVar("Command", bound=Callable[..., Any])

RosterRequest = (
    schema.RemoveRequest
    | schema.RoleRequest
    | schema.PrimaryDeviceRequest
    | schema.OwnerRequest
    | schema.RepeatChangeRequest
)

nick_argument = click.argument(
    "nick", callback=clean_text, shell_complete=complete_nicks
)


class ReviewOptions(NamedTuple):
    """
    The ``--yes`` and ``--discard`` options of a command that changes the roster.

    A change, such as a removal, can undo earlier roster changes. These options say
    which of the earlier changes stay in effect, so that the user is not prompted.
    """

    yes: bool
    discard: tuple[str, ...] = ()


def review_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add ``--yes`` and ``--discard`` to a command, which gets them as ``options``."""

    @wraps(command)
    def run(yes: bool, discard: tuple[str, ...], **parameters: Any) -> None:
        command(options=ReviewOptions(yes=yes, discard=discard), **parameters)

    yes = click.option(
        "--yes", "-y", is_flag=True, help="Do not ask, and keep the earlier changes."
    )
    discard = click.option(
        "--discard",
        metavar="ID",
        multiple=True,
        help="Discard this earlier change, or 'all'. Can be repeated.",
    )
    return yes(discard(run))


def recovery_key_option(*, required: bool) -> Callable[[Command], Command]:
    """Return a decorator that adds the ``--recovery-key FILE`` option to a command."""
    return click.option(
        "--recovery-key",
        metavar="FILE",
        type=click.Path(dir_okay=False, path_type=Path),
        required=required,
        help="The team's recovery key. Changes to the owner require it.",
    )


@command(TEAM, "show", example="gossipchat team show")
@click.option("--repeat", metavar="ID", help="Make an undone change again.")
@click.option("--dismiss", metavar="ID", help="Stop reporting an undone change.")
@out_of_date_option
@review_options
@pass_session
def show_team(
    session: NodeSession,
    repeat: str | None,
    dismiss: str | None,
    out_of_date: bool,
    options: ReviewOptions,
) -> None:
    """
    Show your team, and anything that needs attention.

    A change to the team, such as a removal, is undone if its signer was removed or
    demoted at the same time, for example on the other side of a partition. Before you
    repeat the change, check that it did not come from a stolen device.
    """
    if repeat is not None and dismiss is not None:
        raise click.UsageError("give only one of --repeat and --dismiss")
    if repeat is not None:
        request = schema.RepeatChangeRequest(change=repeat, out_of_date=out_of_date)
        _change(session, request, options, "Repeated the change.")
    elif dismiss is not None:
        done = session.client.request(schema.DismissChangeRequest(change=dismiss))
        session.print_result(done, "Dismissed the change.")
    else:
        (info,) = session.client.stream(schema.TeamRequest())
        lines = _describe_team(session, info)
        session.print_result(info, "\n".join(map(escape_controls, lines)))


@command(TEAM, example="gossipchat team remove bert --device laptop")
@nick_argument
@click.option(
    "--device",
    metavar="NAME",
    callback=clean_text,
    help="Remove only this device. A unique prefix of its name is enough.",
)
@click.option(
    "--keep-sign-ins",
    is_flag=True,
    help="Do not sign out the phones and browsers that the device signed in.",
)
@out_of_date_option
@recovery_key_option(required=False)
@review_options
@pass_session
def remove(
    session: NodeSession,
    nick: str,
    device: str | None,
    keep_sign_ins: bool,
    out_of_date: bool,
    recovery_key: Path | None,
    options: ReviewOptions,
) -> None:
    """
    Remove a person or a lost device from the team.

    Every node closes its links to the removed devices and switches to a new cluster
    key. If a removed device made changes to the team, such as inviting someone, you are
    asked which of them to keep.

    Only the messages that this node has received from them stay visible, for everyone.
    If this node cannot catch up, you are therefore asked separately. Without a
    terminal, or with --yes, the removal then needs --out-of-date.

    The phones that a removed device signed in are signed out. Someone who has lost
    their only computer needs --keep-sign-ins to link another from their phone. The
    webhooks that the device added keep working, and you are asked about each.

    To hide what a thief or a vandal wrote, run `gossipchat hide --from` afterward.

    Admins remove members, and the owner removes admins. Anyone can remove one of their
    other devices from their primary device. To remove a bot,
    run `gossipchat account remove` on the node that hosts it.
    """
    request = schema.RemoveRequest(
        user=nick,
        device=device,
        keep_sign_ins=keep_sign_ins,
        out_of_date=out_of_date,
        recovery_key=_read_key(recovery_key) if recovery_key else None,
    )
    what = nick if device is None else f"{nick}'s device {device}"
    confirm_and_remove(session, request, what, options)


def confirm_and_remove(
    session: NodeSession,
    request: schema.RemoveRequest,
    what: str,
    options: ReviewOptions,
) -> None:
    """Describe the removal of ``what``, ask for confirmation, and carry it out."""
    preview = session.client.request(replace(request, preview=True))
    keep = _review(preview, options)
    request = replace(request, keep=keep)
    if len(keep) < len(preview.changes):
        preview = session.client.request(replace(request, preview=True))
    for line in preview.consequences:
        _say(line)
    if preview.sign_ins:
        _say(preview.sign_ins)
        _say(KEEPING_SIGN_INS if request.keep_sign_ins else ENDING_SIGN_INS)
    if preview.out_of_date and request.out_of_date:
        _say(preview.out_of_date)
    elif preview.out_of_date:
        confirm_out_of_date(preview.out_of_date, may_ask=_can_ask(options))
        request = replace(request, out_of_date=True)
    unwanted = [each for each in preview.webhooks if _ask_to_revoke(each, options)]

    if _can_ask(options):
        if request.device is None and not request.server:
            # Forgetting --device must not cost a person their place in the team.
            _say(REMOVE_PERSON)
        confirm(f"Remove {what}?", abort=True)
    _change(session, request, options, f"Removed {what}.")
    for webhook in unwanted:
        result = session.client.request(schema.RemoveWebhookRequest(webhook=webhook.id))
        _say(result.text if result.is_pending else f"Revoked the webhook {webhook.id}.")


@command(TEAM, example="gossipchat team role bert admin")
@nick_argument
@click.argument("role", type=click.Choice([Role.ADMIN.value, Role.MEMBER.value]))
@out_of_date_option
@review_options
@pass_session
def role(
    session: NodeSession,
    nick: str,
    role: str,
    out_of_date: bool,
    options: ReviewOptions,
) -> None:
    """
    Make a person an admin or a member.

    Admins invite and remove members. Only the team's owner can change roles.
    """
    request = schema.RoleRequest(user=nick, role=Role(role), out_of_date=out_of_date)
    noun = "an admin" if request.role is Role.ADMIN else "a member"
    _change(session, request, options, f"{nick} is now {noun}.")


@command(TEAM, example="gossipchat team primary-device bert desktop")
@click.argument("names", metavar="[NICK] NAME", nargs=-1, required=True)
@recovery_key_option(required=False)
@out_of_date_option
@review_options
@pass_session
def primary_device(
    session: NodeSession,
    names: tuple[str, ...],
    recovery_key: Path | None,
    out_of_date: bool,
    options: ReviewOptions,
) -> None:
    """
    Choose the device from which a person manages the team.

    Only a primary device can link other devices, or invite and remove people. An admin
    chooses a member's primary device, and the owner chooses an admin's. Choosing the
    owner's requires the recovery key. This stops a thief from making a stolen device
    primary.
    """
    if len(names) > 2:
        raise click.UsageError(
            "too many arguments; give a device's NAME, optionally after a NICK"
        )
    request = schema.PrimaryDeviceRequest(
        user=names[0] if len(names) == 2 else None,
        device=names[-1],
        out_of_date=out_of_date,
        recovery_key=_read_key(recovery_key) if recovery_key else None,
    )
    outcome = f"{request.device} is now the primary device."
    _change(session, request, options, outcome)


@command(TEAM, example="gossipchat team owner bert --recovery-key recovery-key.txt")
@nick_argument
@recovery_key_option(required=True)
@out_of_date_option
@review_options
@pass_session
def owner(
    session: NodeSession,
    nick: str,
    recovery_key: Path,
    out_of_date: bool,
    options: ReviewOptions,
) -> None:
    """
    Hand over or recover the ownership of the team.

    To hand it over, run this on one of the owner's devices. The former owner becomes an
    admin. Give the recovery key to the new owner and delete every other copy.

    If you are the owner and your laptop was stolen, run this with your own NICK on
    another of your devices, and then remove the laptop from there. If you have no other
    device, make a colleague the owner, who can then invite you again.

    On anyone else's device, this also removes the former owner from the team.
    """
    request = schema.OwnerRequest(
        user=nick, recovery_key=_read_key(recovery_key), out_of_date=out_of_date
    )
    outcome = (
        f"{nick} is now the owner. Only they should have the recovery key, so delete"
        " every other copy of it."
    )
    _change(session, request, options, outcome)


def _read_key(path: Path) -> str:
    from gossipchat.base.system.text_input import read_text_file

    try:
        return read_text_file(path, MAX_KEY_FILE_BYTES)
    except OSError as exc:
        raise UsageError(f"--recovery-key {path}: {exc.strerror}") from None


def _change(
    session: NodeSession, request: RosterRequest, options: ReviewOptions, outcome: str
) -> None:
    """
    Ask the node to change the roster, and print the outcome.

    If the node needs confirmation first, prompt the user and send the request again.
    """
    while True:
        try:
            result = session.client.request(request)
        except ConfirmationNeededError as exc:
            confirm_out_of_date(str(exc), may_ask=_can_ask(options))
            request = replace(request, out_of_date=True)
            continue
        if result.is_done:
            break
        if request.keep is None:
            request = replace(request, keep=_review(result, options))
        else:
            # The node has found that the change discards messages.
            _confirm(result.warning, options)
    session.print_result(result, escape_controls(outcome))


def _review(review: schema.RosterReview, options: ReviewOptions) -> tuple[str, ...]:
    """
    Ask which earlier roster changes should stay in effect, and return their IDs.

    A new change, such as a removal, would otherwise undo them. Without a terminal, or
    with ``--yes``, those that ``--discard`` leaves stay in effect.
    """
    ids = [change.id for change in review.changes]
    if DISCARD_ALL in options.discard:
        discarded = set(ids)
    else:
        discarded = {_find_change(prefix, ids) for prefix in options.discard}
    changes = [change for change in review.changes if change.id not in discarded]

    if review.warning:
        _confirm(review.warning, options)
    if not changes:
        return ()
    _say("These changes to the team stay in effect if you keep them:")
    for change in changes:
        _say_change(change)
    # There is no default, because pressing Enter must not keep what a thief has done.
    if _can_ask(options) and not confirm("Keep them all?", default=None):
        changes = [change for change in changes if _ask_to_keep(change)]
    return tuple(change.id for change in changes)


def _confirm(warning: str, options: ReviewOptions) -> None:
    _say(warning)
    if _can_ask(options):
        confirm("Continue?", abort=True)


def _can_ask(options: ReviewOptions) -> bool:
    return sys.stdin.isatty() and not options.yes


def _ask_to_keep(change: schema.RosterChangeInfo) -> bool:
    _say_change(change)
    return confirm("Keep this change?", default=None)


def _ask_to_revoke(webhook: schema.WebhookInfo, options: ReviewOptions) -> bool:
    room = webhook.room or "a private room"
    when = f" ({format_time(webhook.created)})" if webhook.created else ""
    _say(
        f"The device added a webhook on {webhook.node}{when}"
        f" that posts to {room} as {webhook.nick}. It keeps working, and a thief may"
        " know its URL."
    )
    if _can_ask(options):
        return confirm("Revoke it, which stops its alerts?")
    _say(f"To revoke it, run `gossipchat webhook remove {webhook.id}`.")
    return False


def _find_change(prefix: str, ids: list[str]) -> str:
    matches = [id for id in ids if id.startswith(prefix)]
    if len(matches) != 1:
        raise UsageError(
            f"--discard {prefix} matches {len(matches)} of the roster changes under"
            " review; specify the ID of one change, or a unique prefix of that ID"
        )
    return matches[0]


def _say(text: str) -> None:
    click.echo(escape_controls(text), err=True)


def _say_change(change: schema.RosterChangeInfo) -> None:
    _say(_format_change(change))
    if change.details:
        _say(f"  {'':{SHORT_ID_DIGITS}}  {change.details}")


def _format_change(change: schema.RosterChangeInfo) -> str:
    date = "" if change.arrived is None else f" ({format_time(change.arrived)})"
    return f"  {change.id[:SHORT_ID_DIGITS]}  {change.text}{date}"


def _describe_team(session: NodeSession, info: schema.TeamInfo) -> list[str]:
    if info.is_server and info.mode is not schema.AdmissionMode.TEAM:
        return ["This server is waiting for an admin to use the code that it printed."]
    if info.mode is schema.AdmissionMode.ALONE:
        return [
            "This node is not in a team. Create one with `gossipchat invite`, or join"
            " one with `gossipchat accept`."
        ]
    if info.mode is schema.AdmissionMode.SHARED_KEY:
        return ["This node is in a shared-key cluster, which has no roster or roles."]

    lines = [f"Team: {info.name or '(unnamed)'} ({info.id})"]
    lines.append(_describe_device(info))
    if info.servers:
        lines.append(f"Servers: {', '.join(server.name for server in info.servers)}")
    if info.recovery_key_path is not None:
        lines.append(
            f"The recovery key is still on this device. Move {info.recovery_key_path}"
            " to a safe place."
        )
    if info.leaving:
        people = session.client.stream(schema.PeopleRequest())
        nicks = ", ".join(person.nick for person in people if person.id in info.leaving)
        lines.append(f"Waiting to be removed: {nicks}")
    if info.void_changes:
        lines.append("Undone changes (see --repeat and --dismiss):")
        lines += map(_format_change, info.void_changes)
    return lines


def _describe_device(info: schema.TeamInfo) -> str:
    if info.is_server and info.is_removed:
        return (
            "This server was removed. To add it again, run `gossipchat team leave`."
            " It then prints a new code for an admin to enter."
        )
    if info.is_server:
        return "This node is one of the team's servers."
    if info.is_removed:
        return (
            "This device was removed. To rejoin, ask for a new invite and run"
            " `gossipchat accept`. To start over alone, run `gossipchat team leave`."
        )
    device = "your primary device" if info.is_primary_device else "a linked device"
    return f"Your role: {info.role}. This is {device}."
