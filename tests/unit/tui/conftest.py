"""Import the fixture that serves a fake node on a real socket."""

from tests.unit.frontends.conftest import served as served
