"""Tests for the errors of the arguments that are checked without ``public_api``."""

from typing import Any

import pytest

from gossipchat import Cluster
from gossipchat.base.errors import UsageError


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        ({"name": 1}, "name is 1, but must be str"),
        ({"payload": "text"}, "payload is 'text', but must be bytes"),
        ({"member": 1}, "member is 1, but must be a member's name"),
        ({"timeout": True}, "timeout is True, but must be a number of seconds"),
        ({"timeout": float("inf")}, "timeout is inf, but must be a number of seconds"),
        ({"retry": 1}, "retry is 1, but must be bool"),
        ({"tags": []}, "tags is [], but must map str to str"),
    ],
)
def test_request_names_its_invalid_argument(
    arguments: dict[str, Any], problem: str
) -> None:
    with pytest.raises(UsageError) as raised:
        Cluster().request(**{"name": "work", **arguments})

    assert str(raised.value) == f"request: {problem}"
