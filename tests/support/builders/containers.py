"""Builds what an engine reports."""

from __future__ import annotations

from meshd.features.docker.capture.containers import COMPOSE_PROJECT, ICC_OPTION, INJECT, OPENED_BY_AGENT, Container
from meshd.features.docker.capture.plan import EngineState

LABELLED = {INJECT: "true", COMPOSE_PROJECT: "shop"}
CLOSED = {"Labels": {OPENED_BY_AGENT: "true", COMPOSE_PROJECT: "shop"}, "Options": {ICC_OPTION: "false"}}
NETWORKS = (
    {"Name": "default", "Id": "d0", "Driver": "bridge", **CLOSED},
    {"Name": "back", "Id": "b0", "Driver": "bridge"},
    {"Name": "other", "Id": "e0", "Driver": "bridge"},
    {"Name": "lan", "Id": "a0", "Driver": "macvlan"},
)


def container(name, labels=LABELLED, network="default", **fields):
    return Container(**{"id": name, "name": name, "labels": labels, "pid": 1, "networks": {network: ()}, **fields})


def state_of(*containers, undecided=(), project="shop"):
    """``undecided``: the containers that the engine lists, but does not describe in time."""
    summaries = [
        {
            "Id": each.id,
            "Names": [f"/{each.name}"],
            "Labels": each.labels,
            "Created": 0,
            "State": "paused" if each.health == "paused" else "running" if each.pid else "created",
            "NetworkSettings": {"Networks": {name: {} for name in each.networks}},
        }
        for each in (*containers, *undecided)
    ]
    return EngineState(
        project=project, summaries=summaries, networks=NETWORKS, details={each.id: each for each in containers}
    )
