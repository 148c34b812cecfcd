"""An example of testing with real cluster members in a single process."""

from gossipchat import ChangeKind, Cluster


def test_crashed_member_is_reported_as_failed() -> None:
    """Join a second member to the first, crash it, and wait until the first notices."""
    with Cluster(name="web-1", tags={"web": "10.0.0.1"}, profile="local") as first:
        changes = first.changes()
        second = Cluster(seeds=[str(first.address)], name="web-2", profile="local")
        second.start().joined()
        assert second.members()[0].tags["web"] == "10.0.0.1"

        second.abort()  # To the others, this looks as if the process had been killed.
        failure = next(each for each in changes if each.kind is ChangeKind.FAILED)
        assert failure.member.name == "web-2"
