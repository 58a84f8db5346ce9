"""The settings of ``meshd control``. Pure values."""

from __future__ import annotations

import os
from pathlib import Path

import attrs

from meshd.app.settings import AcmeSettings, ListenAddress, Logging, MeshFiles
from meshd.app.state import state_home
from meshd.config.kinds.problems import Level
from meshd.control.ca.signing.vault import VaultSettings
from meshd.control.health.notifications.settings import NotifySettings
from meshd.control.kubernetes.admission.service_name import ServiceAddress


@attrs.frozen
class CaFiles:
    """The operator's CA: its certificate, its private key, and the certificates above it (None for a root).

    All are PEM files.

    ``revocations`` None means ``ca-crl.pem`` beside the certificate, if it exists.
    """

    certificate: Path
    key: Path
    chain: Path | None = None
    revocations: Path | None = None
    roots: Path | None = None
    """Root certificates in a separate file, in addition to ``chain`` or instead of it."""
    flags: str = "--ca-cert, --ca-key, --ca-chain"
    """The flags that name the files, for messages."""

    @classmethod
    def inside(cls, directory: Path, revocations: Path | None = None) -> CaFiles:
        """The files of Istio's Secret ``cacerts``, in either of its formats, mounted or copied to a directory."""
        flags = f"--ca-dir {directory}"
        if (directory / "tls.crt").exists():
            return cls(directory / "tls.crt", directory / "tls.key", None, revocations, directory / "ca.crt", flags)
        chain = directory / "cert-chain.pem"
        return cls(
            directory / "ca-cert.pem",
            directory / "ca-key.pem",
            chain if chain.exists() else None,
            revocations,
            directory / "root-cert.pem",
            flags,
        )


@attrs.frozen
class RegistryUrl:
    """An additional source of services: ``SCHEME://PLACE`` (``app/control/registries.py``)."""

    scheme: str
    place: str = ""

    def __str__(self) -> str:
        return f"{self.scheme}://{self.place}"


@attrs.frozen(kw_only=True)
class ControlSettings:
    """``state`` None means ``control`` in the user's state directory. ``ca`` None creates a root there."""

    store: Path
    applied: Path | None = None
    """The absolute path of the directory that commands write to, if it is outside the store."""
    is_store_optional: bool = False
    """Whether a missing directory counts as an empty store. Only for development: a lost store then loses its policies."""
    registries: tuple[RegistryUrl, ...] = ()
    cluster: str = ""
    """The name of the control plane's own cluster in the mesh; "" for Istio's default name, if there is a cluster."""
    mesh: MeshFiles = MeshFiles()
    state: Path | None = None
    local_ca: Path | None = None
    """The directory of the CA for local names; None for that in ``state``."""
    replaced_files: Path | None = None
    """The directory for copies of the files that commands replace in the store; None for one in ``state``."""
    state_key: Path | None = None
    """The file with the encryption key of the shared state in the etcd of ``store``.

    None: the state is only in the directory.
    """
    state_secret: ServiceAddress | None = None
    """The Secret with the shared state, in the cluster of ``store``."""
    abandon_root: str = ""
    """The ID of a root whose lost CA may be replaced by a new one."""
    listen: ListenAddress = ListenAddress.default("", 15012)
    console: ListenAddress = ListenAddress.default("127.0.0.1", 15014)
    webhooks: ListenAddress = ListenAddress(None)
    """The address for the admission webhooks of a cluster."""
    webhook_service: ServiceAddress = ServiceAddress()
    proxy_image: str = ""
    """The container image of the sidecars that pods get; "": pods get no sidecar."""
    envoy_image: str = ""
    """The image for pods that ask for Envoy; "" for the default."""
    proxy_resources: str = ""
    """The requests and limits of the sidecars as JSON; "" for the defaults."""
    proxy_pull_secrets: tuple[str, ...] = ()
    capture: str = "init"
    """Who installs the rules of the capture in pods: ``init`` or ``node``."""
    revision: str = "default"
    """The revision of these sidecars."""
    deploy_gateways: bool = True
    """Whether the Gateways of a cluster get their own proxies. This also needs ``proxy_image``."""
    secret_rbac: bool = False
    """Whether a proxy gets private keys only if its service account may list Secrets."""
    secret_readers: tuple[str, ...] = ()
    """The service accounts, ``NAMESPACE/NAME``, that need no such right."""
    ambient_on_sidecars: bool = False
    """Whether to set the field of this name in MeshConfig."""
    ingress_nginx_class: str = ""
    """The ``className`` of ``ingressNginx`` in MeshConfig; "" leaves that setting unchanged."""
    ingress_nginx_internal_class: str = ""
    """A class for ``otherControllers`` of the same setting."""
    private_console: bool = False
    """Whether only operators can use the console."""
    trust_domain: str = "cluster.local"
    certificate_ttl: float = 24 * 3600.0
    ca: CaFiles | None = None
    vault: VaultSettings | None = None
    """The external CA that signs the mesh's CA, instead of ``ca``."""
    node_ca: Path | None = None
    """CAs whose certificates define the names of machines (PEM); None for none."""
    node_kubernetes: Path | None = None
    """A kubeconfig: the nodes of this cluster may join."""
    docker_nodes: tuple[str, ...] = ()
    """Patterns for the machines whose containers may join."""
    node_accounts: tuple[str, ...] = ()
    """Service accounts of that cluster, ``NAMESPACE/NAME``. Their pods are the node agents."""
    endpoint_ids: tuple[tuple[str, str], ...] = ()
    """Trust domains, and the SPIFFE IDs of the servers with their bundles."""
    acme: AcmeSettings | None = None
    """Orders the certificates of the mesh's gateways; None: their servers need certificates."""
    notify: NotifySettings | None = None
    """The webhook for incidents and failed Rollouts."""
    advertise_locally: bool = True
    logging: Logging = Logging(access_log="off")

    @property
    def state_directory(self) -> Path:
        """``state``, or its default."""
        return self.state or state_home(os.environ) / "control"

    @property
    def shares_state(self) -> bool:
        """Whether the state is in etcd or in Secrets, where other control planes may use it."""
        return self.state_key is not None or self.state_secret is not None

    def instance_name(self, hostname: str) -> str:
        """The name of this control plane among others. It is the same after a restart."""
        return f"{hostname}:{self.listen.address.port if self.listen.address is not None else 0}"

    @property
    def without_certificate(self) -> Level | None:
        """The level of the finding for a server without a certificate; None: the certificate is ordered."""
        return Level.ERROR if self.acme is None else None
