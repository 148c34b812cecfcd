"""The scenarios that grow the cluster, its store, or the work of a library member."""

from contextlib import suppress
from functools import partial

from bench.growth.messages import ROOM
from bench.growth.trial import OWNER, Job, Scenario, Trial

LONG_AGO = "2020-01-01T00:00:00Z"


def _keys(trial: Trial) -> None:
    rows = ({"key": f"key/{index}", "value": "eA=="} for index in range(trial.size))
    with trial.once("API", "put all", Job.ALL):
        trial.api.many("kv_put", rows)
    trial.request("put", Job.ONE, "kv_put", key="other", value="eA==")
    trial.request("get", Job.ONE, "kv_get", key="other")
    trial.request("list all", Job.ALL, "kv_list")
    trial.request("list a prefix", Job.ONE, "kv_list", prefix="other")
    trial.request("status", Job.ONE, "status")
    trial.command(Job.ONE, "kv", "get", "other")
    trial.command(Job.ALL, "kv", "list")
    trial.run_library("keys")


def _workers(trial: Trial) -> None:
    """Send requests to many workers, and then lose them all in one outage."""

    def count_alive() -> int:
        members = trial.api.call("members")
        return [member["status"] for member in members].count("alive") - 1

    call = {"name": "echo", "tags": {"role": "worker"}}
    words = ("request", "echo", "--tag", "role=worker")
    with trial.workers():
        trial.lab.wait_for(lambda: count_alive() == trial.size, "the workers join")
        # The first request to each worker opens a connection.
        for member in trial.api.call("members"):
            if member["name"] != OWNER:
                trial.api.call("request", name="echo", member=member["name"])
        trial.request("request", Job.ONE, "request", **call)
        trial.request("request by key", Job.ONE, "request", key="key", **call)
        trial.command(Job.ONE, *words, "--key", "key", label="request --key")
        with suppress(RuntimeError):  # Releases before 1.2.0 lack the rest.
            trial.request("find a key's owner", Job.ALL, "key_owner", key="key")
            trial.command(Job.ONE, "cluster", "owner", "key")
            trial.command(Job.ALL, *words, "--all", label="request --all")
    trial.lab.wait_for(lambda: not count_alive(), "the workers are missed")
    trial.request("list outages", Job.ALL, "cluster_outages")
    trial.request("a room's outages", Job.ALL, "outages", room=ROOM, since=LONG_AGO)
    trial.request("status in an outage", Job.ALL, "status")
    trial.command(Job.ALL, "cluster", "outages")
    password = trial.irc_password()
    with trial.once("IRC", "sign in during an outage", Job.ALL):
        trial.irc(password)
    trial.open_page("open the room in an outage", Job.ALL)


def _library_only(name: str, usual_size: int) -> Scenario:
    run = partial(Trial.run_library, scenario=name)
    return Scenario(name, usual_size, run, in_team=(False,))


SCENARIOS = (
    Scenario("keys", 1000, _keys, in_team=(False,)),
    _library_only("watches", 200),
    _library_only("broadcasts", 1000),
    _library_only("subscribers", 10),
    _library_only("members", 3),
    _library_only("owned-keys", 1000),
    _library_only("handed-keys", 1000),
    _library_only("followers", 2),
    Scenario("workers", 3, _workers, in_team=(False,)),
    _library_only("requests", 300),
    _library_only("request-kib", 400),
)
