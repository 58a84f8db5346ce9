"""Identities that a proxy can start with: those that ``meshd join`` stored, and those of the node agent.

Each stored identity has a directory in the format of a proxy's state directory, so that a proxy can start with its
content. Afterwards the proxy renews its certificate itself.

A proxy with configuration from files has no control plane. Only the node agent of its machine can provide its
identity.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import NoReturn, TypeVar

import attrs

from meshd.agent.client import ControlPlaneConnectionStatus
from meshd.agent.settings import AgentConfig, AgentDependencies, NodeAgentSocket
from meshd.agent.workload_api import WorkloadApiClient
from meshd.app.process.runtime import ProcessDependencies
from meshd.app.settings import ControlAccess, ProxySettings, SidecarSettings, Workload
from meshd.app.state import JOINED_DIRECTORY, read_control, state_home
from meshd.certs.credentials import IdentityHolder
from meshd.certs.spiffe.id import SpiffeId
from meshd.certs.spiffe.svid import Identity
from meshd.certs.storage import IDENTITY, JOINED_WITH, saved_identity
from meshd.certs.x509.keygen import ChildKeyMaker
from meshd.control import discovery
from meshd.disk import files
from meshd.errors import IdentityError, StartError
from meshd.net.address import Address

logger = logging.getLogger(__name__)

S = TypeVar("S", bound=ProxySettings)

MAX_EXPIRED_IDENTITIES = 3
"""Each one that the control plane refuses counts against its limit for failed requests."""


@attrs.frozen
class JoinedIdentity:
    """An identity of this machine, and its control plane."""

    access: ControlAccess
    spiffe: SpiffeId


def directory_of(spiffe: SpiffeId, environ: Mapping[str, str]) -> Path:
    """The directory of an identity. An identity with the same name from another mesh is replaced."""
    return state_home(environ) / JOINED_DIRECTORY / f"{spiffe.namespace}.{spiffe.service_account}"


def with_joined_identity(settings: S, environ: Mapping[str, str]) -> S:
    """A proxy's settings, completed with the data that ``meshd join`` has stored.

    Flags for a control plane or files take precedence, and so does a control plane of this user on this machine.

    Raises:
        StartError: this machine has joined, but not with the identity that this proxy needs.
    """
    if settings.control.url or settings.is_standalone or discovery.find_running(environ) is not None:
        return settings
    identities = tuple(_stored_identities(environ))
    if not identities:
        return settings
    identity = _choose_identity(identities, settings.workload)
    if identity is None:
        names = ", ".join(f"{each.spiffe.namespace}/{each.spiffe.service_account}" for each in identities)
        wanted = settings.workload
        account = wanted.service_account or wanted.service or "NAME"
        raise StartError(
            f"this machine has joined as {names}, not as {wanted.namespace}/{account}: run `meshd token create --namespace "
            f"{wanted.namespace} --service-account {account}` on the control plane's machine, then run the printed `meshd join` command here"
        )
    account = identity.spiffe.service_account
    serves = isinstance(settings, SidecarSettings) and settings.upstream is not None and account != "default"
    workload = attrs.evolve(
        settings.workload,
        namespace=identity.spiffe.namespace,
        service_account=account,
        service=settings.workload.service or (account if serves else ""),
    )
    return attrs.evolve(settings, control=identity.access, workload=workload)


def _choose_identity(identities: tuple[JoinedIdentity, ...], workload: Workload) -> JoinedIdentity | None:
    """The first identity of a proxy.

    It is the one that its flags name, else the one with the name of its service, else the newest one.
    """
    if workload.namespace != Workload().namespace:
        identities = tuple(each for each in identities if each.spiffe.namespace == workload.namespace)
    accounts = {each.spiffe.service_account: each for each in reversed(identities)}
    if workload.service_account:
        return accounts.get(workload.service_account)
    return accounts.get(workload.service) or next(iter(identities), None)


def _stored_identities(environ: Mapping[str, str]) -> Iterator[JoinedIdentity]:
    """All stored identities, the newest first."""
    paths = (state_home(environ) / JOINED_DIRECTORY).glob(f"*/{IDENTITY}")
    for file in sorted(paths, key=lambda each: -each.stat().st_mtime):
        access, identity = read_control(file.parent), _read_identity(file.parent)
        if access is not None and identity is not None:
            yield JoinedIdentity(attrs.evolve(access, identity=file.parent), SpiffeId.parse(identity.spiffe_id))


def seed_proxy_identity(access: ControlAccess, state: Path, now: float) -> tuple[Identity, ...]:
    """Give a proxy its first identity, unless it already has a valid one of this control plane.

    The certificate of ``meshd join`` is valid for one day, but other proxies of this user renew theirs. The newest
    one is used.

    Returns:
        If all have expired, the newest of them. The control plane may replace one.
    """
    assert access.identity is not None
    joined = _read_identity(access.identity)
    if joined is None:
        return ()
    stored, before = _read_identity(state), read_control(state)
    is_same = before is not None and before.url == access.url
    if is_same and stored is not None and _is_valid(stored, joined, now):
        return ()
    others = (each for each in state.parent.glob("*") if each != state and _belongs_to(each, access))
    identities = {
        directory: identity
        for directory in (access.identity, *others)
        if (identity := _read_identity(directory)) is not None
    }
    valid = [directory for directory, identity in identities.items() if _is_valid(identity, joined, now)]
    if not valid:
        expired = {each.serial: each for each in identities.values() if each.spiffe_id == joined.spiffe_id}
        return tuple(sorted(expired.values(), key=lambda each: -each.not_after)[:MAX_EXPIRED_IDENTITIES])
    best = max(valid, key=lambda directory: identities[directory].not_after)
    files.ensure_directory(state)
    for name in (IDENTITY, JOINED_WITH):
        if (data := files.read(best / name)) is not None:
            files.write(state / name, data)
    return ()


def seed_for_control_flag(
    access: ControlAccess, workload: Workload, state: Path, now: float, environ: Mapping[str, str]
) -> tuple[Identity, ...]:
    """Give the identity from ``meshd join`` to a proxy that has ``--control`` and no valid certificate.

    The identity must have the proxy's name and one of the addresses of the flag. With another address, it can belong
    to another mesh. Returns as ``seed_proxy_identity``.
    """
    if has_valid_identity(state, now):
        return ()
    identities = tuple(_stored_identities(environ))
    for each in identities:
        named = (each.spiffe.namespace, each.spiffe.service_account) == (workload.namespace, workload.service_account)
        if named and not set(each.access.addresses).isdisjoint(access.addresses):
            return seed_proxy_identity(attrs.evolve(access, identity=each.access.identity), state, now)
    if identities:
        logger.warning(
            "`meshd join` stored no identity for %s/%s at %s, only for %s; to use a stored identity, "
            "remove --control or its variable, for example MESHD_SIDECAR_CONTROL",
            workload.namespace,
            workload.service_account,
            access.url,
            ", ".join(
                f"{each.spiffe.namespace}/{each.spiffe.service_account} at {each.access.url}" for each in identities
            ),
        )
    return ()


def has_valid_identity(state: Path, now: float) -> bool:
    """Whether a proxy has stored a certificate that has not expired."""
    identity = _read_identity(state)
    return identity is not None and identity.not_after > now


def _belongs_to(directory: Path, access: ControlAccess) -> bool:
    try:
        stored = read_control(directory)
    except StartError:
        return False
    return stored is not None and stored.url == access.url


def _is_valid(identity: Identity, joined: Identity, now: float) -> bool:
    return identity.spiffe_id == joined.spiffe_id and identity.not_after > now


def _read_identity(directory: Path) -> Identity | None:
    """The stored identity; None when there is none, or it cannot be read."""
    try:
        if (identity := saved_identity(directory)) is not None:
            SpiffeId.parse(identity.spiffe_id)
    except (OSError, IdentityError):
        return None
    return identity


@attrs.frozen(eq=False)
class NodeAgentIdentity:
    """Gets the identity for a proxy with configuration from files. Run by its source."""

    node_agent: NodeAgentSocket
    namespace: str
    service_account: str
    deps: ProcessDependencies

    async def run(
        self, holder: IdentityHolder, on_identity: Callable[[], None], on_trust_changed: Callable[[], None]
    ) -> NoReturn:
        """Get an identity, without a time limit, and renew it.

        ``on_identity`` is called when the first one is available, and ``on_trust_changed`` for new revocation lists.
        """
        deps = self.deps
        config = AgentConfig(Address("", 0), "", self.namespace, self.service_account)
        agent_deps = AgentDependencies(deps.network, deps.resolver, deps.rng, ChildKeyMaker(), deps.wall_clock)
        client = WorkloadApiClient(self.node_agent, config, agent_deps, holder, on_trust_changed)
        await client.begin(ControlPlaneConnectionStatus(config, agent_deps))
        on_identity()
        await client.run()
