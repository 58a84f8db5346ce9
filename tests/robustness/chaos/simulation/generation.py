"""Creates the scenario of a seed.

Each scenario uses only some kinds of faults. With all of them, most calls would fail before anything rare can happen.
"""

from __future__ import annotations

from itertools import count
from random import Random

import attrs

from meshd.net.http.limits import HttpLimits
from meshd.proxy.http.reading import MAX_FIRST_PIECE_SIZE
from meshd.proxy.limits import ProxyLimits
from meshd.units import HOURS, KIB, MIB
from tests.robustness.chaos.simulation.scenario import (
    IDLE_MEMORY,
    PEER_FAULTS,
    TICK,
    Action,
    Buffers,
    Call,
    Client,
    Fault,
    Pause,
    Reaction,
    Scenario,
    Script,
    Setup,
    Step,
)

SEEDS_PER_SETUP = 8
"""Neighbouring seeds share their configuration, because its compilation takes as long as a run."""
CHAINS = (
    ("gateway",),
    ("gateway",),
    ("caller",),
    ("sidecar",),
    ("caller", "sidecar"),
    ("caller", "sidecar"),
    ("gateway", "sidecar"),
    ("caller", "gateway", "sidecar"),
)
FILTERS = ("authorizer", "lua_body", "lua_chunks", "lua_call", "compression", "buffer")
LIMITING_FEATURES = frozenset({"timeout", "try_timeout", "breakers"})
FAULTS = ("cut", "stall", "kill", "stop", "reconfigure", "deny", "deny", "outage")


def generate(seed: int, *, sockets: bool = False) -> Scenario:
    setup = generate_setup(Random(f"setup {seed // SEEDS_PER_SETUP}"))
    return _Generator(seed, setup, sockets=sockets).scenario()


def generate_setup(rng: Random) -> Setup:
    chain, protocol = rng.choice(CHAINS), rng.choice(("HTTP", "HTTP", "HTTP", "HTTP2", "GRPC", "TCP", "TCP"))
    is_http, has_routes = protocol != "TCP", chain != ("sidecar",)
    chances = {
        **dict.fromkeys(FILTERS, 0.15 * is_http),
        **dict.fromkeys(sorted(LIMITING_FEATURES), 0.15 * has_routes),
        **dict.fromkeys(("rate_limit", "quota"), 0.15 * is_http),
        "outliers": 0.3 * has_routes,
        "mirror": 0.3 * (is_http and has_routes),
        "h2_upgrade": 0.5 * (protocol == "HTTP" and has_routes),
        "short_connections": 0.2 * is_http,
        "client_tls": 0.25 * (chain[0] == "gateway"),
        "server_tls": 0.3 * (chain[-1] != "sidecar"),
    }
    features = tuple(name for name, chance in chances.items() if rng.random() < chance)
    retry_on = rng.choice(("default", "default", "default", "off", "reset,connect-failure,refused-stream", "5xx"))
    if chain == ("gateway",) and protocol == "HTTP" and rng.random() < 0.2:
        # Only an Ingress for ingress-nginx writes bodies to files. It has its own listener and route.
        features, retry_on = ("spool", *(each for each in features if each in FILTERS)), "default"
    denials = {
        "authorization": chain != ("caller",),
        "strict": chain == ("sidecar",),
        "labels": chain == ("caller", "sidecar") and is_http,
        "listener": "gateway" in chain and "spool" not in features,
    }
    setup = Setup(
        chain,
        protocol,
        replicas=rng.choice((1, 1, 2)) if has_routes else 1,
        features=features,
        filters_at=rng.choice(chain),
        retry_on=retry_on,
        denial=rng.choice([name for name, is_possible in denials.items() if is_possible] or [""]),
    )
    if protocol == "TCP" and len(chain) > 1 and rng.random() < 0.5:
        return attrs.evolve(setup, features=(*features, "tcp_reuse"))
    return setup


class _Generator:
    def __init__(self, seed: int, setup: Setup, *, sockets: bool) -> None:
        self.seed, self.setup = seed, setup
        self.rng = rng = Random(seed)
        self.numbers = count()
        self.is_calm = rng.random() < 0.4
        """Whether the limits are wide, so that only a fault can fail a call."""
        self.has_faults = not self.is_calm or rng.random() < 0.5
        # Only large pieces reach splice(2), and the sizes that are constants of the proxy.
        self.unit = rng.choice(
            (8, 4 * KIB, 64 * KIB, 128 * KIB) if sockets else (*[8] * 7, 300, 4 * KIB, 32 * KIB, 64 * KIB)
        )
        self.peer_faults = rng.sample(PEER_FAULTS, rng.randint(1, 3))
        self.client_fault_rate = 0 if not self.has_faults else rng.choice((0, 0, 0.2, 0.6))
        self.server_fault_rate = 0 if not self.has_faults else rng.choice((0, 0.2, 0.6))
        self.stall_rate = rng.choice((0, 0, 0.05, 0.25))
        self.buffers = self.choose_buffers()

    def choose_buffers(self) -> Buffers:
        rng, unit = self.rng, self.unit
        return Buffers(
            windows=rng.choice(((64 * KIB,), (64 * KIB,), (unit, 8 * unit, 64 * KIB), (2 * unit,))),
            read_sizes=rng.choice(((64 * KIB,), (64 * KIB,), (unit // 2 - 1, 2 * unit, 64 * KIB))),
            latencies=rng.choice(((0.0,), (0.0,), (0.0, TICK))),
            h2_window=rng.choice((unit, 65535)),
            spool_piece_size=rng.choice((unit, 2 * unit)),
            spool_size=rng.choice((4 * unit, 32 * MIB)),
            mirror_size=rng.choice((4 * unit, 32 * MIB, 32 * MIB)),
        )

    def scenario(self) -> Scenario:
        rng, unit = self.rng, self.unit
        limits = ProxyLimits(
            replay_bytes=rng.choice((1, unit, 2 * unit, 4 * unit, MIB)),
            drain_timeout=rng.choice((2 * TICK, 1.0)),
            endpoint_wait=rng.choice((0.0, 4.0, 4.0) if self.is_calm else (0.0, 0.0, 1.0)),
            relay_pipes=rng.choice((1, 64)),
            body_timeout=self.limit(1.0, 0.0),
            tcp_half_close_timeout=self.limit(1.0, 1.0 * HOURS, chance=0.5),
            connections=self.limit(2, 1000, chance=0.05),
            memory=self.limit(IDLE_MEMORY + rng.choice((16, 64, 256)) * KIB, rng.choice((0, 0, 0, 256 * MIB))),
        )
        http_limits = HttpLimits(
            h2_stream_window=rng.choice((unit, 3 * unit, 256 * KIB, 256 * KIB)),
            h2_connection_window=rng.choice((64 * KIB, 4 * MIB)),
            h2_send_buffer=rng.choice((unit, 128 * KIB)),
            h2_max_streams=self.limit(2, 1024),
            max_requests=self.limit(2, 0),
            idle_timeout=self.limit(2 * TICK, 1.0 * HOURS),
            stream_idle_timeout=self.limit(1.0, 1.0 * HOURS),
        )
        clients = tuple(self.client() for _ in range(rng.randint(1, 3)))
        downtimes = (self.downtime(limits),)
        is_wide = self.is_calm and LIMITING_FEATURES.isdisjoint(self.setup.features)
        if is_wide:
            self.client_fault_rate = self.server_fault_rate = 0
            clients, downtimes = (*clients, attrs.evolve(self.client(), phase=1)), (*downtimes, self.downtime(limits))
        return Scenario(
            self.seed, self.setup, limits, http_limits, self.buffers, clients, self.faults(), is_wide, downtimes
        )

    def downtime(self, limits: ProxyLimits) -> Pause:
        setup = self.setup
        # A sidecar accepts a TCP connection without its application, and nothing can wait before a lone sidecar.
        can_wait = setup.chain[-1] != "sidecar" or (len(setup.chain) > 1 and setup.protocol != "TCP")
        return Pause(int(can_wait * limits.endpoint_wait * self.rng.choice((0, 0.05, 0.4, 0.9)) / TICK))

    def limit(self, tight: float, wide: float, chance: float = 0.12) -> float:
        return tight if not self.is_calm and self.rng.random() < chance else wide

    def pause(self, ticks: tuple[int, ...] = (0, 0, 0, 1, 1, 2)) -> Pause:
        rng = self.rng
        if rng.random() < self.stall_rate:
            # The timeouts of a scenario are 64 ticks.
            ticks = (16, 63, 64, 64, 128, 256, 512)
        return Pause(rng.choice(ticks), rng.choice((0, 0, 0, 0, 1, 1, 2, 3, 5)))

    def faults(self) -> tuple[Fault, ...]:
        rng, faults = self.rng, []
        for _ in range(0 if not self.has_faults else rng.choice((0, 0, 1, 1, 2, 3))):
            start = self.pause((0, 1, 2, 3, 4, 6, 9))
            if "tcp_reuse" in self.setup.features:
                # A connection is reused only after a whole call.
                start = Pause(start.ticks * rng.randint(1, 5), start.rounds)
            if faults and rng.random() < 0.5:
                start = Pause(faults[-1].start.ticks, start.rounds)
            faults.append(Fault(rng.choice(FAULTS), start, self.pause((0, 1, 4, 128)), rng.randrange(1000)))
        return tuple(faults)

    def client(self) -> Client:
        rng = self.rng
        protocols = {"TCP": ["TCP"], "GRPC": ["HTTP/2"]}.get(self.setup.protocol)
        protocol = rng.choice(protocols or ["HTTP/1.0", *["HTTP/1.1", "HTTP/2"] * 5])
        max_calls = 2 if protocol == "TCP" else 4
        if "tcp_reuse" in self.setup.features:
            max_calls = 6
        calls = tuple(self.call(protocol) for _ in range(rng.randint(1, max_calls)))
        return Client(protocol, calls, ignores_goaway=not self.is_calm and rng.random() < 0.4)

    def call(self, protocol: str) -> Call:
        rng = self.rng
        # A WebSocket has a fixed timeout after its client has closed.
        has_websocket = protocol != "HTTP/1.0" and not (self.is_calm and self.stall_rate)
        kinds = ["GET", "PUT", "PUT", "POST", "POST", "POST", *["websocket"] * has_websocket]
        kind = {"TCP": "tcp", "GRPC": "grpc"}.get(self.setup.protocol) or rng.choice(kinds)
        if kind in {"PUT", "POST"}:
            framing = "length" if protocol == "HTTP/1.0" else rng.choice(("length", "chunks") * 2 + ("trailers",))
        else:
            framing = "none" if kind == "GET" else "chunks"
        services = ["app", *(each for each in ("mirror", "authorizer", "lua_call") if each in self.setup.features)]
        return Call(
            next(self.numbers),
            kind,
            self.pause((0, 0, 0, 1, 2, 5)),
            self.script(self.steps(framing), framing, self.client_fault_rate, first_fault=1),
            {service: self.reactions(service, kind) for service in services},
            expects_continue=kind in {"PUT", "POST"} and protocol != "HTTP/1.0" and rng.random() < 0.1,
        )

    def reactions(self, service: str, kind: str) -> tuple[Reaction, ...]:
        rate = self.server_fault_rate if service == "app" else self.server_fault_rate / 3
        kind = kind if service in {"app", "mirror"} else "GET"
        return tuple(self.reaction(kind, each) for each in (rate, rate / 2, 0))

    def reaction(self, kind: str, fault_rate: float) -> Reaction:
        rng = self.rng
        framings = {"grpc": ["trailers"], "tcp": ["chunks"], "websocket": ["chunks"]}.get(kind)
        framing = rng.choice(framings or ["none", "length", "length", "chunks", "chunks", "trailers", "close"])
        steps = self.steps(framing)
        # A response that ends before its request may end the upload.
        if self.is_calm or rng.random() < 0.6:
            first = int(kind == "websocket")
            steps.insert(rng.choice((first, rng.randrange(first, len(steps)))), Step(Action.WAIT))
        if rng.random() < fault_rate / 4:
            steps.insert(rng.randint(0, len(steps)), Step(Action.GOAWAY, self.pause()))
        script = self.script(steps, framing, fault_rate, first_fault=0)
        # A proxy sends the first piece of a body before it reads the response.
        if min(*self.buffers.windows, self.buffers.h2_window) > MAX_FIRST_PIECE_SIZE and rng.random() < 0.5:
            script = attrs.evolve(script, reads_late=True)
        if kind != "tcp" and rng.random() < fault_rate / 2:
            return Reaction(script, rng.choice(("error", "refuse", "relay")))
        return Reaction(script)

    def steps(self, framing: str) -> list[Step]:
        rng, steps = self.rng, [Step(Action.HEAD, self.pause())]
        if framing == "none":
            return steps
        steps += [Step(Action.DATA, self.pause(), self.size()) for _ in range(rng.randint(0, 4))]
        if rng.random() < 0.3 and self.setup.protocol == "TCP":
            steps.insert(rng.randint(1, len(steps)), Step(Action.URGENT))
        # In a calm scenario, a body with a length must not be complete before the server has waited for the request.
        return [*steps, Step(Action.END, self.pause(), self.size() if self.is_calm or rng.random() < 0.5 else 0)]

    def size(self) -> int:
        unit = self.unit
        return self.rng.choice((1, unit - 1, unit, unit + 1, 2 * unit, self.rng.randint(1, 4 * unit)))

    def script(self, steps: list[Step], framing: str, fault_rate: float, *, first_fault: int) -> Script:
        rng = self.rng
        if rng.random() < fault_rate:
            head = next(index for index, step in enumerate(steps) if step.action is Action.HEAD)
            # The edges of a message have more special cases than its middle.
            index = rng.choice((head, len(steps) - 1, rng.randint(0, len(steps)), rng.randint(0, len(steps))))
            steps.insert(max(first_fault, index), Step(rng.choice(self.peer_faults), self.pause((0, 0, 1, 1, 2, 4))))
        return Script(tuple(steps), framing, tuple(self.pause() for _ in range(rng.choice((0, 0, 1, 3)))))
