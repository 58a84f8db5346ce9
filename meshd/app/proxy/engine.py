"""Creates the proxy engine, with its connections, certificates and limits."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING

import attrs

from meshd.app.limits import Limits
from meshd.app.process.resources import process_memory
from meshd.app.process.runtime import ProcessDependencies
from meshd.certs.spiffe.svid import IdentitySource
from meshd.net.abc import Listener, Network
from meshd.net.address import Address
from meshd.proxy.addresses import Bindings, OwnConnections, ReservedNetwork
from meshd.proxy.dependencies import ProxyDependencies, ignore_ejection, ignore_problem
from meshd.proxy.engine import Engine
from meshd.proxy.limits import NoOtherWorkers, OtherWorkers
from meshd.proxy.tls.abc import MeshTls
from meshd.telemetry.logs.writer import LogWriter
from meshd.telemetry.metrics.prometheus import Registry
from meshd.telemetry.observers import Observer

if TYPE_CHECKING:
    from meshd.certs.spiffe.svid import Secret
    from meshd.policy.limits.leases.ledger import LeaseStore
    from meshd.proxy.tls.handshakes import TlsKeys
    from meshd.proxy.upstream.endpoint import Ejection


@attrs.frozen(eq=False)
class EngineDependencies:
    """The differences between the engines."""

    identity: IdentitySource
    secrets: Mapping[str, Secret]
    """The secrets of the configuration, without files."""
    registry: Registry
    bindings: Bindings
    limits: Limits
    log_writer: LogWriter | None
    others: OtherWorkers = NoOtherWorkers()
    """The other processes of the same proxy."""
    on_ejection: Callable[[str, str, Ejection | None], None] = ignore_ejection
    """See ``ProxyDependencies``."""
    reserved: dict[Address, Listener] = attrs.field(factory=dict)
    """Listeners that are already bound. The engine removes those that it uses."""
    redis_logins: str = ""
    """See ``ProxyDependencies``."""
    observers: tuple[Observer, ...] = ()
    """See ``ProxyDependencies``."""
    adapters: str = ""
    """See ``ProxyDependencies``."""
    lists: str = ""
    """See ``ProxyDependencies``."""
    on_trouble: Callable[[str, str, str], None] = ignore_problem
    """See ``ProxyDependencies``."""
    pool: LeaseStore | None = None
    """See ``ProxyDependencies``."""


def make_engine(world: ProcessDependencies, network: Network, fittings: EngineDependencies) -> Engine:
    """An engine that connects and listens on ``network``."""
    own = OwnConnections()
    return Engine(
        ProxyDependencies(
            network=ReservedNetwork(network, fittings.reserved, own),
            own_connections=own,
            resolver=world.resolver,
            timers=world.timers,
            rng=world.rng,
            tls=MeshTls(partial(_make_keys, world, fittings)),
            wall_clock=world.wall_clock,
            registry=fittings.registry,
            bindings=fittings.bindings,
            limits=fittings.limits.proxy,
            http_limits=fittings.limits.http,
            memory=process_memory(),
            log_writer=fittings.log_writer,
            others=fittings.others,
            on_ejection=fittings.on_ejection,
            redis_logins=fittings.redis_logins,
            observers=fittings.observers,
            adapters=fittings.adapters,
            lists=fittings.lists,
            on_trouble=fittings.on_trouble,
            pool=fittings.pool,
        )
    )


def _make_keys(world: ProcessDependencies, fittings: EngineDependencies) -> TlsKeys:
    from meshd.app.pem import read_pem
    from meshd.app.proxy.certs.files import WithFiles, problem_of
    from meshd.certs.tls.contexts import TlsContexts
    from meshd.proxy.tls.handshakes import TlsKeys

    contexts = TlsContexts(fittings.identity, wall_clock=world.wall_clock)
    files = WithFiles(fittings.secrets, partial(problem_of, contexts))
    return TlsKeys(contexts, fittings.identity, files, read_pem)
