"""The parts of a scenario: hosts with scripted responses, settings and calls."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Any

import attrs

from tests.support.fakes.backends import GRPC, Behaviour, answer

Json = Mapping[str, Any]
NOTHING: Json = MappingProxyType({})
AUTHORIZER = "auth"
"""The service that is asked."""
NEVER = {"retries": {"attempts": 0}}
ROUND_ROBIN = {"loadBalancer": {"simple": "ROUND_ROBIN"}}


def retry_on(conditions: str, attempts: int = 2, **more: object) -> dict[str, Any]:
    """The retries of a route."""
    return {"retries": {"attempts": attempts, "retryOn": conditions, "backoff": "0.001s", **more}}


def detection(errors: int | None = 1, **more: Any) -> dict[str, Any]:
    """A policy that ejects a host after this number of errors, and checks often."""
    settings = {"interval": "0.1s", "baseEjectionTime": "60s", "maxEjectionPercent": 100}
    if errors is not None:
        settings["consecutive5xxErrors"] = errors
    return {"outlierDetection": settings | more}


def grpc(status: int, *, last: bool = False) -> Behaviour:
    """A gRPC answer: its status in the head, or ``last``."""
    said = [(b"grpc-status", b"%d" % status)]
    return answer(200, b"", [GRPC], trailers=said) if last else answer(200, b"", [GRPC, *said])


@attrs.frozen
class Host:
    """One endpoint. ``script``: its answers one by one, the last for ever; a number is a status."""

    script: tuple[Behaviour | int, ...] = (200,)
    weight: int = 0
    locality: str = ""
    refuses: bool = False
    """Nobody listens there."""
    silent: bool = False
    """It does not even refuse."""


def host(*script: Behaviour | int, **more: Any) -> Host:
    """A host that answers so."""
    return Host(script or (200,), **more)


FIVE = {name: host() for name in "abcde"}


@attrs.frozen
class Ask:
    """Calls, one after the other."""

    count: int = 1
    at: float = 0.0
    """Not before so many seconds of the scenario."""
    prelude: bool = False
    """Only to bring something about: what comes of it is not looked at."""
    together: bool = False
    """All at once, a little apart."""
    headers: Mapping[str, str] = {}
    keys: str = ""
    """A header that has another value in each call; ``{}`` in ``target`` does, too."""
    target: str = "/"
    method: str = "GET"
    body: bytes = b""
    session: str = ""
    """The host that an earlier answer's cookie (or header) names."""
    patience: float = 5.0
    """Seconds after which the caller leaves."""
    protocol: str = "http"
    """``h2``: the client speaks it; ``grpc``: it is a gRPC call."""


@attrs.frozen
class Scenario:
    """One row of a table."""

    name: str
    hosts: Mapping[str, Host]
    """Of the service that is called."""
    asks: tuple[Ask, ...] = (Ask(),)
    policy: Json = NOTHING
    """A DestinationRule's ``trafficPolicy``."""
    http: Json = NOTHING
    """More of the VirtualService's only route."""
    others: Mapping[str, Mapping[str, Host]] = {}
    """More services, for mirrors and shares; ``http`` names them by these names."""
    protocol: str = "HTTP"
    """Of the services' port."""
    session: str = ""
    """The cookie by which callers stay with a host; ``header NAME`` for a header."""
    here: str = ""
    """The caller's locality."""
    anonymous: bool = False
    """Chance says who is asked: what is looked at is what happens at all, and whether it is the same host again."""
    shares: bool = False
    """Chance says who is asked: for the last ask, only about how often is looked at."""
    connections: bool = False
    """How many were made counts, too."""
    heard: bool = False
    """Envoy listens to what its callers say of retries and timeouts, as Istio has it with
    PILOT_SIDECAR_USE_REMOTE_ADDRESS and MeshNetworks that the callers are in."""
    received: tuple[str, ...] = ()
    """Headers that backends must get alike."""
    authorizer: Json = NOTHING
    """An extensionProvider, without where it is: the service ``auth`` of ``others``, which is asked at a gateway."""
    asked: tuple[str, ...] = ()
    """Headers of questions that it must get alike."""
    answered: tuple[str, ...] = ()
    """Headers that callers must get alike."""
    instead: Mapping[int, str] = {}
    """Where meshd differs on purpose: by the ask, what comes instead."""
    shares_instead: Mapping[str, int] = {}
    """The same for shares."""
    because: str = ""
    """Why it does; ``docs/reference/differences-from-envoy.md`` says it to users."""
