"""Check that the unions of message bodies agree with the declaration of each kind."""

from types import UnionType
from typing import get_args

import pytest
from msgspec import json

from gossipchat.chat.model import bodies
from gossipchat.chat.model.bodies import MessageKind, Trait, kinds_of


def test_every_kind_has_exactly_one_body() -> None:
    assert sorted(kinds_of(bodies.Body)) == sorted(MessageKind)


@pytest.mark.parametrize(
    ("field", "union"),
    [
        ("reply_to", bodies.Written),
        ("mentions", bodies.MarkedUp),
        ("text", bodies.WithText),
        ("target", bodies.Amendment),
        ("authority", bodies.AdminAction),
        ("replaces", bodies.Replacing),
    ],
)
def test_union_has_exactly_the_bodies_with_its_field(
    field: str, union: UnionType
) -> None:
    expected = {
        body for body in get_args(bodies.Body) if field in body.__struct_fields__
    }
    assert set(get_args(union)) == expected


@pytest.mark.parametrize("kind", kinds_of(bodies.Action | bodies.Replacing))
def test_kind_that_needs_authority_cannot_be_erased(kind: MessageKind) -> None:
    """Nodes that had applied an erased action would disagree with later nodes."""
    assert not kind.has(Trait.DELETABLE)


def test_kind_is_encoded_as_its_name_alone() -> None:
    assert json.encode(MessageKind.SAY) == b'"say"'
    assert json.decode(b'"say"', type=MessageKind) is MessageKind.SAY
