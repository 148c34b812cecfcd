"""Test that a request is never carried out without one of its fields."""

import msgspec
import pytest
from msgspec import inspect

from gossipchat.api import schema
from gossipchat.api.protocol import ENVELOPE_FIELDS
from tests.fakes import FakeNode
from tests.unit.server.api.builders import InMemoryClient


@pytest.mark.parametrize("value", [True, False, None])
def test_request_with_an_unknown_field_changes_nothing(value: bool | None) -> None:
    client = InMemoryClient(FakeNode())

    (response,) = client.request(1, "create_room", room="salaries", is_private=value)

    assert response["error"]["kind"] == "unknown"
    assert "'is_private'" in response["error"]["text"]
    assert "#salaries" not in [room["room"] for room in client.items_of("rooms")]


def test_every_request_refuses_an_unknown_field_by_name() -> None:
    client = InMemoryClient(FakeNode())

    for name in schema.REQUESTS:
        assert "no field 'dry_run'" in client.error(name, dry_run=True), name


def test_no_request_has_a_field_that_the_envelope_would_swallow() -> None:
    for request in schema.REQUESTS.values():
        assert ENVELOPE_FIELDS.isdisjoint(request.__struct_fields__), request


def test_objects_inside_requests_refuse_unknown_fields_too() -> None:
    """The dispatcher checks only the top level. Dictionaries have no fixed keys."""

    def is_strict(info: inspect.Type) -> bool:
        match info:
            case inspect.StructType():
                types = [field.type for field in info.fields]
                return info.forbid_unknown_fields and all(map(is_strict, types))
            case inspect.UnionType():
                return all(map(is_strict, info.types))
            case inspect.CollectionType():
                return is_strict(info.item_type)
            case inspect.DictType():
                return is_strict(info.value_type)
        return not isinstance(info, inspect.AnyType)

    for request in schema.REQUESTS.values():
        for field in msgspec.structs.fields(request):
            assert is_strict(inspect.type_info(field.type)), (request, field.name)


def test_python_clients_leave_out_the_fields_that_they_do_not_set() -> None:
    for name, request in schema.REQUESTS.items():
        fields = msgspec.structs.fields(request)
        required = {field.name: "" for field in fields if field.required}

        assert msgspec.to_builtins(request(**required)) == {"do": name, **required}
