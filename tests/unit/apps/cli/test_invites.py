"""Tests for what the command line says about a new invite code."""

import pytest

from gossipchat.api import schema
from gossipchat.apps.cli.invites import explain_invite


@pytest.mark.parametrize(
    ("address", "is_loopback", "reach"),
    [("127.0.0.1:7946", True, "computer"), ("10.0.0.2:7946", False, "network")],
)
def test_invite_without_a_public_address_says_where_it_works(
    capsys: pytest.CaptureFixture[str], address: str, is_loopback: bool, reach: str
) -> None:
    invite = schema.InviteCode(
        id="01",
        code="code",
        expires="2030-01-01T00:00:00Z",
        qr=(),
        addresses=(address,),
        is_local=True,
        is_loopback=is_loopback,
    )

    explain_invite(invite, is_for_device=False)

    text = capsys.readouterr().err
    assert text.count("works only on") == 1
    assert f"The code works only on this {reach}." in text
