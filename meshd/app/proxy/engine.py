"""Creates the proxy engine, with its connections, certificates and limits."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from meshd.app.process.resources import release_memory, resident_bytes
from meshd.app.process.runtime import ProcessDependencies
from meshd.app.proxy.rbac_log import RBAC_LOG
from meshd.certs.credentials import Credentials
from meshd.net import open_files
from meshd.proxy.addresses import ReservedNetwork
from meshd.proxy.dependencies import EngineDependencies
from meshd.proxy.engine import Engine
from meshd.proxy.flags import Limits
from meshd.proxy.limits import Memory
from meshd.proxy.tls.provider import MeshTls
from meshd.telemetry.metrics.process import count_bugs

if TYPE_CHECKING:
    from meshd.proxy.tls.handshakes import TlsKeys

PROCESS_MEMORY = Memory(used=resident_bytes, shrink=release_memory)


def make_engine(
    deps: ProcessDependencies,
    network: ReservedNetwork,
    credentials: Credentials,
    limits: Limits,
    **fields: Any,
) -> Engine:
    """An engine that connects and listens on ``network``.

    ``fields`` are other fields of ``EngineDependencies``.
    """
    count_bugs(fields["registry"])
    return Engine(
        EngineDependencies(
            network=network,
            own_connections=network.own_connections,
            resolver=deps.resolver,
            forward_proxy=deps.forward_proxy,
            timers=deps.timers,
            rng=deps.rng,
            tls=MeshTls(partial(_make_keys, deps, credentials)),
            wall_clock=deps.wall_clock,
            limits=limits.proxy,
            http_limits=limits.http,
            dns_limits=limits.dns,
            max_sockets=open_files.max_sockets(open_files.current_limit()),
            memory=PROCESS_MEMORY,
            secret=lambda name: "" if (secret := credentials.secrets.get(name)) is None else secret.key_pem,
            in_thread=deps.work,
            observers=(*fields.pop("observers", ()), RBAC_LOG),
            **fields,
        ),
        deps.overload_monitor,
    )


def _make_keys(deps: ProcessDependencies, credentials: Credentials) -> TlsKeys:
    from meshd.app.pem import read_pem
    from meshd.app.proxy.certs.files import FileSecrets, certificate_problem
    from meshd.certs.tls.contexts import TlsContexts
    from meshd.proxy.tls.handshakes import TlsKeys

    contexts = TlsContexts(credentials.identity, wall_clock=deps.wall_clock)
    with_files = FileSecrets(credentials.secrets, partial(certificate_problem, contexts))
    return TlsKeys(contexts, credentials.identity, with_files, read_pem, with_files.pending)
