"""``kubernetes://`` as ``--store`` and ``--registry``: finds the API server, and creates the source."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from meshd.app.control.kubernetes.remotes import CLUSTER_IDS, RemoteClusters, Sources, source_name
from meshd.app.control.settings import ControlSettings, RegistryUrl
from meshd.app.kubeconfig import KubeAccess, api_server, read_kubeconfig
from meshd.app.mesh_config import with_settings_of
from meshd.app.process.runtime import ProcessDependencies
from meshd.certs.tls.clients import client_context
from meshd.config.documents.source import REGISTRY_RANK, Source
from meshd.config.model.discovery.networks import DEFAULT_CLUSTER_NAME
from meshd.control.sources.gateway_dns import GatewayNames
from meshd.control.sources.kubernetes.details import ClusterDetails
from meshd.control.sources.kubernetes.kinds import REGISTRY_KINDS, REMOTE_CLUSTER_KINDS
from meshd.control.state.files import source_file
from meshd.disk import bounded, files
from meshd.errors import ConfigError, StartError
from meshd.net.clients.service import Limits, Service

if TYPE_CHECKING:
    from meshd.control.ca.issuer import AccountTokenReview
    from meshd.control.sources.kubernetes.client import ApiServer
    from meshd.control.store.history import History
    from meshd.control.store.kubernetes.writer import ClusterStore
    from meshd.control.store.plan import RecordingMemory

SCHEME = "kubernetes:"
"""The beginning of the URL after its conversion to a path, which cannot have two slashes in a row."""
SERVICE_ACCOUNT_DIRECTORY = Path("/var/run/secrets/kubernetes.io/serviceaccount")
"""The directory in which Kubernetes puts the credential of a pod."""
LIMITS = Limits(total=60.0, body=64 * 1024 * 1024)
"""Limits for responses.

At a start some forty lists wait for one another, and a page may hold a hundred of the largest EndpointSlices.
"""


def is_kubernetes(store: Path) -> bool:
    """Whether a store is an API server, not a directory."""
    return str(store).startswith(SCHEME)


def create_store_source(
    settings: ControlSettings,
    history: History,
    memory: RecordingMemory,
    deps: ProcessDependencies,
    details: ClusterDetails,
) -> ClusterStore:
    """The source for the settings' store. ``history`` and ``memory`` remember the content of its resources.

    Raises:
        StartError: the API server is unknown, or its description is not valid.
    """
    # Most control planes read a directory.
    from meshd.control.sources.kubernetes.client import ApiServer
    from meshd.control.sources.kubernetes.source import KubernetesSource
    from meshd.control.store.kubernetes.writer import ClusterStore

    service = _service_factory(str(settings.store).removeprefix(SCHEME), "--store kubernetes://")
    context = client_context(deps)
    source = KubernetesSource(
        service,
        context,
        lambda store: with_settings_of(store, settings.mesh),
        identity_file=source_file(settings.state_directory / CLUSTER_IDS, "store"),
        last_good=memory,
        work=deps.work,
        details=details,
    )
    return ClusterStore(source, lambda: ApiServer(service, context), history, memory)


def create_registry_source(
    url: RegistryUrl, settings: ControlSettings, deps: ProcessDependencies, details: ClusterDetails | None
) -> Source | None:
    """The services of a cluster, as a source; None when the cluster is the store, which has them already.

    Raises:
        StartError: as ``create_store_source``.
    """
    from meshd.control.sources.kubernetes.source import ClusterObjectCache, KubernetesSource

    service = _service_factory(url.place, f"--registry {url}")
    if is_kubernetes(settings.store):
        store = read_service(str(settings.store).removeprefix(SCHEME), os.environ)
        if store.url == service().url:
            return None
    # The pod names of another cluster contain the name of the cluster, the same on every control plane.
    first = url.place == own_cluster(settings)
    mark = "" if first else hashlib.sha256(service().url.encode()).hexdigest()[:6]
    cluster = "" if first else _cluster_name(url, settings) or mark
    return KubernetesSource(
        service,
        client_context(deps),
        name=str(url),
        watched=REGISTRY_KINDS,
        rank=REGISTRY_RANK,
        mark=mark,
        cluster=cluster,
        memory=ClusterObjectCache(
            source_file(settings.state_directory / "clusters", str(url)), deps.wall_clock, deps.work
        ),
        identity_file=source_file(settings.state_directory / CLUSTER_IDS, str(url)),
        details=details,
    )


def _cluster_name(url: RegistryUrl, settings: ControlSettings) -> str:
    """The name of the cluster in a registry's kubeconfig, "" when another one has the same name."""
    names = {}
    for place in _cluster_places(settings):
        # An unreadable kubeconfig is reported later.
        with suppress(ConfigError):
            names[place] = find_access(place, os.environ).name
    cluster_name = names.pop(url.place, "")
    return "" if cluster_name in {own_cluster_name(settings), *names.values()} else cluster_name


def server_for_url(named: str, deps: ProcessDependencies) -> ApiServer:
    """The client for the API server of a URL that was valid at the start. The caller closes it."""
    from meshd.control.sources.kubernetes.client import ApiServer

    return ApiServer(partial(read_service, named, os.environ), client_context(deps))


def server_for_access(access: Callable[[], KubeAccess], deps: ProcessDependencies) -> ApiServer:
    """The client for the API server of a cluster that has joined. The caller closes it."""
    from meshd.control.sources.kubernetes.client import ApiServer

    return ApiServer(lambda: api_server(access(), LIMITS), client_context(deps))


def _cluster_places(settings: ControlSettings) -> tuple[str, ...]:
    """The places in the URLs of the store and registries that are clusters."""
    places = [str(settings.store).removeprefix(SCHEME)] if is_kubernetes(settings.store) else []
    places += [each.place for each in settings.registries if f"{each.scheme}:" == SCHEME]
    return tuple(dict.fromkeys(places))


def own_cluster(settings: ControlSettings) -> str | None:
    """The control plane's own cluster: the store, else the first registry that is a cluster; None without one."""
    return next(iter(_cluster_places(settings)), None)


def own_cluster_name(settings: ControlSettings) -> str:
    """The name of that cluster; "" without one."""
    return settings.cluster or (DEFAULT_CLUSTER_NAME if own_cluster(settings) is not None else "")


def open_remote_clusters(
    settings: ControlSettings, deps: ProcessDependencies, sources: Sources, details: ClusterDetails
) -> RemoteClusters:
    """The clusters that Secrets of the store give access to."""
    state, context = settings.state_directory, client_context(deps)

    def forget(name: str) -> None:
        details.forget(name)
        # If the file stays, the next cluster needs `meshd accept-loss`.
        with suppress(OSError):
            files.remove(source_file(state / CLUSTER_IDS, source_name(name)))

    def make(name: str, access: Callable[[], KubeAccess]) -> Source:
        from meshd.control.sources.kubernetes.source import ClusterObjectCache, KubernetesSource

        return KubernetesSource(
            lambda: api_server(access(), LIMITS),
            context,
            name=source_name(name),
            watched=REMOTE_CLUSTER_KINDS,
            rank=REGISTRY_RANK,
            mark=name,
            cluster=name,
            memory=ClusterObjectCache(source_file(state / "clusters", name), deps.wall_clock, deps.work),
            identity_file=source_file(state / CLUSTER_IDS, source_name(name)),
            details=details,
        )

    return RemoteClusters(own_cluster_name(settings), make, GatewayNames(context.resolver), sources, forget)


def create_account_reviewer(
    settings: ControlSettings, deps: ProcessDependencies, joined: RemoteClusters | None = None
) -> AccountTokenReview | None:
    """The reviewer of service account tokens: it asks the clusters of the store, of registries and of Secrets.

    None without clusters.
    """
    places = _cluster_places(settings)
    if not places:
        return None
    from meshd.app.control.kubernetes.tokens import AccountReviewer

    clusters = tuple(partial(find_access, place, os.environ) for place in places)
    return AccountReviewer(lambda: (*clusters, *(joined.accesses.values() if joined else ())), client_context(deps))


def _service_factory(named: str, flag: str) -> Callable[[], Service]:
    service = partial(read_service, named, os.environ)
    try:
        service()
    except ConfigError as error:
        raise StartError(f"{flag}: {error}") from error
    return service


def find_access(named: str, environ: Mapping[str, str], account: Path = SERVICE_ACCOUNT_DIRECTORY) -> KubeAccess:
    """The API server of the named file, found as kubectl does it, or of the pod of this process.

    Raises:
        ConfigError: neither exists, or it is not valid.
    """
    paths = named or environ.get("KUBECONFIG", "")
    usual = Path(environ.get("HOME", "/")) / ".kube" / "config"
    if not paths and not usual.exists() and environ.get("KUBERNETES_SERVICE_HOST"):
        host, port = environ["KUBERNETES_SERVICE_HOST"], environ.get("KUBERNETES_SERVICE_PORT", "443")
        return KubeAccess(
            f"https://{f'[{host}]' if ':' in host else host}:{port}", account / "ca.crt", token=account / "token"
        )
    if not named and os.pathsep in paths:
        raise ConfigError("KUBECONFIG has several files: give the one to use, as in kubernetes:///etc/kubeconfig")
    path = Path(paths) if paths else usual
    try:
        return read_kubeconfig(bounded.read_setting(path).decode(errors="replace"), path.absolute().parent)
    except OSError as error:
        hint = "" if paths else "; give a kubeconfig, as in kubernetes:///etc/kubeconfig"
        raise ConfigError(f"{path} cannot be read: {error.strerror}{hint}") from error
    except ConfigError as error:
        raise ConfigError(f"{path}: {error}") from error


def read_service(named: str, environ: Mapping[str, str]) -> Service:
    """The client for the API server, with the current content of the files.

    Raises:
        ConfigError: it cannot be found, or a file cannot be read.
    """
    return api_server(find_access(named, environ), LIMITS)


def pod_namespace(account: Path = SERVICE_ACCOUNT_DIRECTORY) -> str:
    """The namespace of this process's pod; "" outside of a pod."""
    if not os.environ.get("KUBERNETES_SERVICE_HOST"):
        return ""
    try:
        return (account / "namespace").read_text("utf-8").strip()
    except OSError:
        return ""
