"""Creates the proxy engine, with its connections, certificates and limits."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, Any

from meshd.app.limits import Limits
from meshd.app.process.resources import release_memory, resident_bytes
from meshd.app.process.runtime import ProcessDependencies
from meshd.app.proxy.rbac_log import RBAC_LOG
from meshd.certs.spiffe.svid import IdentitySource
from meshd.net import open_files
from meshd.net.abc import Listener, Network
from meshd.net.address import Address
from meshd.proxy.addresses import OwnConnections, ReservedNetwork
from meshd.proxy.dependencies import ProxyDependencies
from meshd.proxy.engine import Engine
from meshd.proxy.limits import Memory
from meshd.proxy.tls.provider import MeshTls
from meshd.telemetry.metrics.process import count_bugs

if TYPE_CHECKING:
    from meshd.certs.spiffe.svid import SecretMaterial
    from meshd.proxy.tls.handshakes import TlsKeys


def make_engine(
    deps: ProcessDependencies,
    network: Network,
    identity: IdentitySource,
    secrets: Mapping[str, SecretMaterial],
    limits: Limits,
    *,
    reserved: dict[Address, Listener],
    **fields: Any,
) -> Engine:
    """An engine that connects and listens on ``network``.

    ``secrets`` are those of the configuration, without files. ``reserved`` are listeners that are already bound; the
    engine removes those that it uses. ``fields`` are other fields of ``ProxyDependencies``.
    """
    count_bugs(fields["registry"])
    own_connections = OwnConnections()
    return Engine(
        ProxyDependencies(
            network=ReservedNetwork(network, reserved, own_connections),
            own_connections=own_connections,
            resolver=deps.resolver,
            forward_proxy=deps.forward_proxy,
            timers=deps.timers,
            rng=deps.rng,
            tls=MeshTls(partial(_make_keys, deps, identity, secrets)),
            wall_clock=deps.wall_clock,
            limits=limits.proxy,
            http_limits=limits.http,
            max_sockets=open_files.max_sockets(open_files.current_limit()),
            memory=Memory(used=resident_bytes, shrink=release_memory),
            secret=lambda name: "" if (secret := secrets.get(name)) is None else secret.key_pem,
            in_thread=deps.work,
            observers=(*fields.pop("observers", ()), RBAC_LOG),
            **fields,
        )
    )


def _make_keys(deps: ProcessDependencies, identity: IdentitySource, secrets: Mapping[str, SecretMaterial]) -> TlsKeys:
    from meshd.app.pem import read_pem
    from meshd.app.proxy.certs.files import FileSecrets, certificate_problem
    from meshd.certs.tls.contexts import TlsContexts
    from meshd.proxy.tls.handshakes import TlsKeys

    contexts = TlsContexts(identity, wall_clock=deps.wall_clock)
    with_files = FileSecrets(secrets, partial(certificate_problem, contexts))
    return TlsKeys(contexts, identity, with_files, read_pem, with_files.pending)
