"""Declare the warnings of the chat and its team, which ``base.warnings`` ranks."""

from gossipchat.base.status import NodeStatus
from gossipchat.base.warnings import (
    MEMBER_CANNOT_STORE,
    MEMBERS_DEAD,
    NETWORK_SETUP,
    NO_RELAY,
    NOT_DELIVERING,
    NOT_JOINED,
    NOT_REACHABLE,
    RESTART_SECONDS,
    Audience,
    WarningKind,
)

SILENCE_SECONDS = RESTART_SECONDS - 3
"""What is left of ``RESTART_SECONDS`` once a silent member has been declared dead."""

LOST = "lost/"
"""Begins the identity of a failure that is a member's absence."""


def offline_members(status: NodeStatus) -> list[str]:
    """Return the dead members, without those that a warning already names."""
    codes = (PARTITION.code, SERVER_UNREACHABLE.code, MEMBERS_DEAD.code)
    absences = (each for each in status.warnings if each.code in codes)
    named = {name for each in absences for name in each.members}
    return [name for name in status.unreachable if name not in named]


WEBHOOK_HOST_UNREACHABLE = WarningKind(
    code="webhook_host_unreachable",
    title="A computer with a webhook is unreachable",
    meaning="Someone's computer receives alerts, and is off or cut off. Laptops are"
    " closed every day, so only the webhook's rooms show this. A computer that is"
    " unreachable on and off keeps the warning, as a server does.",
    advice="Start that computer, or move the webhook to a server.",
    remote_advice="Ask its owner to start that computer.",
    delay=RESTART_SECONDS,
    is_room_only=True,
    is_absence=True,
)
WEBHOOK_REFUSING = WarningKind(
    code="webhook_refusing",
    title="Alerts are being lost",
    meaning="A webhook cannot post to its room, refused an alert in the last 15"
    " minutes, or was lost when its node was restored from an older backup.",
    advice="An admin should run `gossipchat webhook list` for the reason, and check the"
    " sender for what is missing.",
    remote_advice="Check the sender for what is missing, and tell an admin.",
    is_forwarded=True,
)
WEBHOOK_REFUSED = WarningKind(
    code="webhook_refused",
    title="An alert was lost",
    meaning="A webhook refused an alert in the last day, but none in the last 15"
    " minutes.",
    advice=WEBHOOK_REFUSING.advice,
    audience=Audience.OWNER,
    is_forwarded=True,
)
PUSH_FAILING = WarningKind(
    code="push_failing",
    title="A notification could not be sent to your phone or browser",
    meaning="A push service has not accepted a person's latest notification. Only that"
    " person is told.",
    advice="Open gossipchat there, and send a test notification from Preferences.",
    remote_advice="Open gossipchat there, and send a test notification from"
    " Preferences.",
)
RELAYS_WITHOUT_CHAT = WarningKind(
    code="relays_without_chat",
    title="Messages stay on this LAN",
    meaning="All of this node's relays run with `--no-chat`, and carry no messages.",
    advice="Run a member with chat at an address that this node can reach.",
)
PASSWORD_EXPOSED = WarningKind(
    code="password_exposed",
    title="An IRC password was revoked",
    meaning="A client on another host sent it without TLS, so others could have read"
    " it. Only the password's owner is told, for up to a week.",
    advice="Turn on TLS in the client, and generate a new password with `gossipchat irc"
    " --new-password` or under IRC settings in the web UI.",
    remote_advice="Turn on TLS in the client, and generate a new password under IRC"
    " settings in the web UI.",
)
SERVER_WARNING = WarningKind(
    code="server_warning",
    title="A server needs attention",
    meaning="A server has reported one of its own warnings, whose code follows the"
    " text.",
    advice="Run `gossipchat status` on the server for advice.",
    remote_advice="Whoever runs the server can see there what to do.",
    audience=Audience.ADMINS,
)
ROSTER_UNREADABLE = WarningKind(
    code="roster_unreadable",
    title="This node needs an upgrade",
    meaning="A newer release has made a change to the team, or to the members of a"
    " private room, that this one cannot read.",
    advice="Upgrade gossipchat on this device.",
)
REMOVAL_UNDONE = WarningKind(
    code="removal_undone",
    title="A removed device is back",
    meaning="A change of your primary device has undone the removal of another.",
    advice="Ask the team's owner to remove that device again.",
    audience=Audience.OWNER,
)
DEVICE_ADDED = WarningKind(
    code="device_added",
    title="A device was added to your account",
    meaning="Another of your devices, or an admin, has linked a device to you in the"
    " last three days. Only you and whoever runs your node see this.",
    advice="To remove it, run `gossipchat team remove NICK --device NAME` or ask an"
    " admin, and tell the team's owner.",
    remote_advice="To remove it, ask an admin, and tell the team's owner.",
    notifies=True,
)
WENT_OFFLINE = WarningKind(
    code="went_offline",
    title="Several computers went offline",
    meaning="This node saw several of a team's computers stop responding at the same"
    " time or, in a team without a server, the last one. Laptops that were closed for a"
    " meeting look the same as laptops behind a failed network, so screens state this"
    " without a banner. In a team with a server, it is only listed.",
    advice="If those people should be online, check the network.",
    remote_advice="If those people should be online, reach them in some other way.",
    delay=3.0,  # The members of a group are not all declared dead at the same moment.
    is_absence=True,
)
TEAM_CHANGE_UNDONE = WarningKind(
    code="team_change_undone",
    title="A change to the team was undone",
    meaning="A change to the roster conflicted with another, and did not take effect.",
    advice="Run `gossipchat team`, and repeat or dismiss the change.",
    audience=Audience.OWNER,
)
LEAVE_REQUESTED = WarningKind(
    code="leave_requested",
    title="Someone has asked to leave the team",
    meaning="A person wants to leave, but has made changes that need a review first.",
    advice="Run `gossipchat team remove NICK` to review them and remove the person.",
    remote_advice="Review their changes and remove them on your own computer.",
    audience=Audience.ADMINS,
)
NICK_DISPUTED = WarningKind(
    code="nick_disputed",
    title="Check who has this nick",
    meaning="Two people use the same nick, or a nick has passed to a new key.",
    advice="Run `gossipchat verify NICK` before you write in private, or choose another"
    " nick if it is yours.",
    remote_advice="Verify the person before you write in private.",
)
KEYS_AWAITED = WarningKind(
    code="keys_awaited",
    title="Earlier messages are missing",
    meaning="A newly linked device is waiting for your other devices to send it the"
    " keys of your direct messages.",
    advice="Bring one of your other devices online, and do not remove it yet.",
    audience=Audience.OWNER,
)
RECOVERY_KEY_STORED = WarningKind(
    code="recovery_key_stored",
    title="The recovery key is still on this computer",
    meaning="It is in this node's data directory, where a thief would find it.",
    advice="Move the file to a safe place elsewhere, such as a password manager.",
    audience=Audience.OWNER,
)
SERVER_UNREACHABLE = WarningKind(
    code="server_unreachable",
    title="A server is unreachable",
    meaning="One of the team's servers has stopped, or this node cannot reach it."
    " Servers that were lost together share one warning. The delay includes the time"
    " that it took to declare them dead. A server that is lost or restarts three times"
    " in five minutes also has the warning between its failures, until it has stayed"
    " for a minute. Each failure is still reported as if it were the first. A loss"
    " counts only if the server restarted, or another member stayed reachable. A"
    " server that crashes that often also lists the warning about itself, for the"
    " phones and browsers that use it.",
    advice="Check this device's network connection, and that the server is running. If"
    " it is gone for good, an admin should run `gossipchat server remove`.",
    remote_advice="Keep writing, because messages catch up by themselves. If this"
    " lasts, tell whoever runs the server.",
    delay=RESTART_SECONDS,
    notifies=True,
    is_separation=True,
    is_absence=True,
    hides=(NO_RELAY,),
)
PARTITION = WarningKind(
    code="partition",
    title="Several members are unreachable",
    meaning="This node saw several members stop responding at the same time, so the"
    " network between them and this node has probably failed. In a team, they include a"
    " server or a computer with a webhook, and only a server causes a notification."
    " If that server or computer keeps being lost, the warning stays up in between."
    " Outside a team, the warning has no delay.",
    advice="Check the network, and keep writing.",
    remote_advice="Keep writing. If this lasts, tell whoever looks after the network.",
    delay=SILENCE_SECONDS,
    notifies=True,
    is_separation=True,
    is_absence=True,
    hides=(NO_RELAY, MEMBERS_DEAD),
)
OFFLINE = WarningKind(
    code="offline",
    title="This computer is offline",
    meaning="This computer has no route to any other member of its team, usually"
    " because it is not on a network.",
    advice="Connect it to a network, and keep writing.",
    delay=SILENCE_SECONDS,
    hides=(
        PARTITION,
        SERVER_UNREACHABLE,
        WEBHOOK_HOST_UNREACHABLE,
        NO_RELAY,
        NETWORK_SETUP,
        WENT_OFFLINE,
    ),
)
DEVICE_REMOVED = WarningKind(
    code="device_removed",
    title="This device was removed from the team",
    meaning="An admin or the device's own user has removed it. It keeps its history.",
    advice="To rejoin, ask for a new invite and run `gossipchat accept`.",
    hides=(
        NOT_DELIVERING,
        MEMBER_CANNOT_STORE,
        OFFLINE,
        PARTITION,
        SERVER_UNREACHABLE,
        WEBHOOK_HOST_UNREACHABLE,
        WEBHOOK_REFUSING,
        NOT_JOINED,
        NO_RELAY,
        NOT_REACHABLE,
        SERVER_WARNING,
        WENT_OFFLINE,
    ),
)
