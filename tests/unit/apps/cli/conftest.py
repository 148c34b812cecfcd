"""The commands are tested against a fake node behind a real socket."""

from tests.unit.server.conftest import served as served
