"""An example of testing the FastAPI and Flask recipes with their own test clients."""

from collections.abc import Iterator

import fastapi_app
import flask_app
import pytest
from fastapi.testclient import TestClient

from gossipchat import Cluster


@pytest.fixture
def seed(monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    """Run another member, which the application joins through."""
    with Cluster(name="seed") as cluster:
        monkeypatch.setenv("SEEDS", str(cluster.address))
        yield cluster


def test_price_reaches_the_other_members(seed: Cluster) -> None:
    """The `with` statement runs the lifespan."""
    with TestClient(fastapi_app.app) as client:
        client.put("/prices/tea?cents=250")

        assert next(seed.kv().watch("prices/")).value == b"250"
        assert "seed" in [member["name"] for member in client.get("/members").json()]


def test_stream_starts_with_the_current_prices(seed: Cluster) -> None:
    """A test client waits for the whole response, so the stream must end."""
    seed.kv().put("prices/tea", b"250")

    with TestClient(fastapi_app.app) as client:
        assert client.get("/prices?limit=1").text == 'data: {"prices/tea": 250}\n\n'


def test_only_worker_owns_every_job(seed: Cluster) -> None:
    """No gunicorn hook runs here, so the test starts the member."""
    with flask_app.create_member() as cluster:
        cluster.joined()

        report = flask_app.app.test_client().get("/jobs").get_json()

    assert report["jobs"] == flask_app.JOBS
