"""Opens the store and the state directory, which the control planes of a mesh may share."""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import attrs

from meshd.app.control import registries
from meshd.app.control.ca import Upstream
from meshd.app.control.compiler import ContainedCompiler
from meshd.app.control.kubernetes.secret_access import SecretAccess
from meshd.app.control.kubernetes.store import SCHEME, find_access, own_cluster
from meshd.app.control.kubernetes.tokens import may_list_secrets
from meshd.app.control.lost_ca import check_no_mesh
from meshd.app.control.settings import ControlSettings
from meshd.app.control.startup import Startup, as_start_error
from meshd.app.control.store_url import is_etcd
from meshd.app.control.stores import OpenStore, open_store
from meshd.app.process.runtime import ProcessDependencies
from meshd.certs.tls.clients import client_context
from meshd.config.documents.source import Source
from meshd.config.extensions import quota
from meshd.config.model.proxy import ProxyAttributes
from meshd.control.audit import AuditLog
from meshd.control.publisher import Publisher
from meshd.control.quotas.counters import QUOTAS_FILE, SharedQuotas
from meshd.control.state.names import AUDIT_LOG
from meshd.control.state.required import RequiredState
from meshd.errors import ConfigError
from meshd.protocol.snapshot.filters import Quota

if TYPE_CHECKING:
    from meshd.app.control.kubernetes.state import ClusterState
    from meshd.app.control.replication import SharedState
    from meshd.control.replicas.transactions import Replica

REPLICA_FILE: Final = "replica.json"
"""The name of a file in a copy of the shared state (``control/replicas/sync.py``)."""


@attrs.frozen(eq=False)
class OpenState:
    """What a control plane reads, stores and publishes."""

    directory: Path
    required: RequiredState
    store: OpenStore
    registries: tuple[Source, ...]
    compiler: ContainedCompiler
    secret_access: SecretAccess | None
    publisher: Publisher[Any, ProxyAttributes]
    audit: AuditLog
    counters: SharedQuotas
    vault: Upstream | None
    """The external CA that signs the mesh's CA."""
    replica: Replica | None
    """None unless the state is in etcd or in Secrets."""
    cluster: ClusterState | None
    """None unless it is in Secrets."""

    def shared_problem(self) -> str:
        """Why the shared state cannot be used; "" if it can."""
        return "" if self.replica is None else self.replica.problem

    def signing_problem(self) -> str:
        """The same, also for Vault."""
        return ("" if self.vault is None else self.vault.renewal.problem) or self.shared_problem()


async def open_state(startup: Startup, source: Source | None, extra_sources: Sequence[Source]) -> OpenState:
    """Open the store of the settings, unless a source is given, and fill the state directory. Raises StartError."""
    settings, deps, directory = startup.settings, startup.deps, startup.settings.state_directory
    with as_start_error():
        cluster = await _prepare_cluster_state(settings, deps)
    store = open_store(source, settings, directory, deps, startup.cluster_details)
    sources = (*registries.create_sources(settings, deps, startup.cluster_details), *extra_sources)
    compiler = ContainedCompiler()
    access = _open_secret_access(settings, deps, compiler) if settings.secret_rbac else None
    publisher = Publisher(compiler.compile if access is None else access.compile, compiler.write)
    with as_start_error():
        vault = None if settings.vault is None else Upstream(settings.vault, settings, directory, deps)
        if vault is not None:
            await vault.renewal.begin()
            startup.add_jobs(vault.run)
        shared = await _share_state(settings, directory, deps, cluster)
        if shared is not None:
            startup.cleanup.callback(shared.close)
        share = None if shared is None else shared.share_audit_line
        audit = startup.cleanup.enter_context(closing(AuditLog(directory / AUDIT_LOG, deps.wall_clock, share)))
        counters = SharedQuotas(directory / QUOTAS_FILE, deps.wall_clock, partial(_quotas_in_force, publisher))
    replica = None if shared is None else shared.open_replica(startup, audit, counters)
    startup.add_jobs(counters.run, partial(publisher.run, deps.work))
    return OpenState(
        directory,
        RequiredState(),
        store,
        sources,
        compiler,
        access,
        publisher,
        audit,
        counters,
        vault,
        replica,
        cluster,
    )


def _quotas_in_force(publisher: Publisher[Any, ProxyAttributes]) -> tuple[Quota, ...]:
    return () if publisher.mesh is None else tuple(map(quota.compile_quota, publisher.mesh.extensions_of(quota.Quota)))


def _open_secret_access(
    settings: ControlSettings, deps: ProcessDependencies, compiler: ContainedCompiler
) -> SecretAccess:
    cluster = partial(find_access, str(settings.store).removeprefix(SCHEME), os.environ)
    review = partial(may_list_secrets, cluster, client_context(deps))
    return SecretAccess(review, frozenset(settings.secret_readers), compiler.compile)


async def _prepare_cluster_state(settings: ControlSettings, deps: ProcessDependencies) -> ClusterState | None:
    """Fill a new state directory with the files that the sources read. None when the state is not in a Secret.

    Raises:
        ConfigError: the Secret cannot be used.
    """
    if settings.state_secret is None:
        return None
    from meshd.app.control.kubernetes.state import ClusterState

    cluster = ClusterState.open(settings, settings.state_secret, settings.state_directory, deps)
    await cluster.prepare()
    return cluster


async def _share_state(
    settings: ControlSettings, state: Path, deps: ProcessDependencies, cluster: ClusterState | None
) -> SharedState | None:
    """Load the shared state into a state directory. None when the state is not shared.

    Raises:
        ConfigError: it cannot be loaded, the directory is a copy and must not be changed alone, or the CA is lost.
    """
    if settings.state_key is not None or cluster is not None:
        # Most control planes do not share their state.
        from meshd.app.control.replication import initialize_shared_state

        return await initialize_shared_state(settings, state, deps, cluster)
    if (state / REPLICA_FILE).exists():
        raise ConfigError(
            "is a copy of the state that control planes share: give --state-key FILE or --state-secret, or create a separate"
            " state with `meshd state save`",
            origin=str(state),
        )
    if not (state / "ca").exists() and (own_cluster(settings) is not None or is_etcd(settings.store)):
        await check_no_mesh(settings, state, deps)
    return None
