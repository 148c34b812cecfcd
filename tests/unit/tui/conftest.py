"""Commands ask a node in memory, over a real socket."""

from tests.unit.frontends.conftest import served as served
