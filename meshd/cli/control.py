"""``meshd control``: its flags, with those for the certificate authority."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Annotated, NamedTuple
from urllib.parse import urlsplit

import attrs
import typer

from meshd.app.control import registries
from meshd.app.control.settings import CaFiles, ControlSettings, RegistryUrl
from meshd.app.settings import ListenAddress, MeshFiles
from meshd.certs.spiffe.id import SpiffeId
from meshd.cli.options import parsers, shared
from meshd.cli.options.acme import AcmeFlags
from meshd.cli.options.kubernetes import service_address
from meshd.cli.options.notify import NotifyFlags
from meshd.cli.options.shared import expand_flag_groups
from meshd.control.ca.signing.vault import LOGIN_FORMS, Login, VaultSettings
from meshd.control.kubernetes.admission.service_name import ServiceAddress
from meshd.errors import IdentityError


class CaFlags(NamedTuple):
    """A CA that the operator provides."""

    ca_cert: Annotated[
        Path | None,
        parsers.file_option(
            "--ca-cert",
            help="Sign with this CA certificate (PEM) instead of a self-signed root; needs --ca-key.",
        ),
    ] = None
    ca_key: Annotated[
        Path | None, parsers.file_option("--ca-key", help="The private key of --ca-cert (PEM, not encrypted).")
    ] = None
    ca_chain: Annotated[
        Path | None,
        parsers.file_option(
            "--ca-chain",
            help="The certificate chain from --ca-cert to its root (PEM). A root needs none.",
        ),
    ] = None
    ca_crl: Annotated[
        Path | None,
        parsers.file_option(
            "--ca-crl",
            help="Certificate revocation lists (CRLs) of --ca-cert and its issuers (PEM). meshd reloads them when they change.",
            show_default="ca-crl.pem beside --ca-cert, if it exists",
        ),
    ] = None
    ca_dir: Annotated[
        Path | None,
        parsers.directory_option(
            "--ca-dir",
            help="Sign with the CA in this directory. The files have the names of Istio's Secret `cacerts`: ca-cert.pem, ca-key.pem, "
            "cert-chain.pem and root-cert.pem, or tls.crt, tls.key and ca.crt.",
        ),
    ] = None
    ca_dir_optional: Annotated[
        bool,
        typer.Option("--ca-dir-optional", help="Ignore --ca-dir if the directory is empty at startup."),
    ] = False

    def files(self) -> CaFiles | None:
        """The files of the operator's CA, or None."""
        if self.ca_dir is not None:
            if self.ca_cert is not None or self.ca_key is not None:
                raise typer.BadParameter("give either this or --ca-cert and --ca-key", param_hint="--ca-dir")
            # The volume of a missing Secret has only the hidden entries of Kubernetes. The CA reports other errors.
            with suppress(OSError):
                if self.ca_dir_optional and all(each.name.startswith("..") for each in self.ca_dir.iterdir()):
                    return None
            return CaFiles.inside(self.ca_dir, self.ca_crl)
        if self.ca_cert is not None and self.ca_key is not None:
            return CaFiles(self.ca_cert, self.ca_key, self.ca_chain, self.ca_crl)
        for value, name, missing in (
            (self.ca_dir_optional or None, "--ca-dir-optional", "--ca-dir"),
            (self.ca_cert, "--ca-cert", "--ca-key"),
            (self.ca_key, "--ca-key", "--ca-cert"),
            (self.ca_chain, "--ca-chain", "--ca-cert and --ca-key"),
            (self.ca_crl, "--ca-crl", "--ca-cert and --ca-key"),
        ):
            if value is not None:
                raise typer.BadParameter(f"this needs {missing}", param_hint=name)
        return None


def vault_url(text: str) -> VaultSettings:
    """Parse ``https://HOST:8200[/MOUNT]``."""
    parts = urlsplit(text)
    if parts.scheme not in {"https", "http"} or not parts.hostname or parts.username or parts.query:
        raise typer.BadParameter(f"{text!r} is not the URL of a Vault: expected https://HOST:8200/MOUNT")
    return VaultSettings(f"{parts.scheme}://{parts.netloc}", parts.path.strip("/") or "pki")


class VaultFlags(NamedTuple):
    """A HashiCorp Vault that signs the CA of the mesh."""

    vault: Annotated[
        VaultSettings | None,
        typer.Option(
            "--vault",
            parser=vault_url,
            metavar="URL",
            help="Let HashiCorp Vault sign a short-lived intermediate CA for the mesh. MOUNT is the path of its PKI "
            "engine: https://HOST:8200/MOUNT.",
        ),
    ] = None
    vault_login: Annotated[
        Login | None,
        typer.Option(
            "--vault-login",
            parser=parsers.flag_parser(Login.parse),
            metavar="HOW",
            help=f"How to log in to Vault: {LOGIN_FORMS}.",
            show_default="the token in VAULT_TOKEN",
        ),
    ] = None
    vault_ca: Annotated[
        Path | None,
        parsers.file_option(
            "--vault-ca",
            help="Root certificates to verify Vault's own certificate (PEM).",
            show_default="the system's roots",
        ),
    ] = None
    vault_namespace: Annotated[
        str, parsers.name_option("--vault-namespace", help="The namespace in Vault Enterprise.")
    ] = ""
    vault_ttl: Annotated[
        float,
        parsers.duration_option(
            "--vault-ttl",
            help="Lifetime of the CA that Vault signs. meshd renews it at half of its lifetime.",
            show_default="7d",
        ),
    ] = VaultSettings("").ttl

    def settings(self) -> VaultSettings | None:
        """The settings of Vault, or None."""
        if self.vault is None:
            if self.vault_login is not None:
                raise typer.BadParameter("this needs --vault", param_hint="--vault-login")
            return None
        token = os.environ.get("VAULT_TOKEN", "")
        if self.vault_login is None and not token:
            raise typer.BadParameter(
                "Vault needs a login: set --vault-login HOW, or the environment variable VAULT_TOKEN",
                param_hint="--vault",
            )
        return attrs.evolve(
            self.vault,
            login=self.vault_login or Login(token=token),
            roots=self.vault_ca,
            namespace=self.vault_namespace,
            ttl=self.vault_ttl,
        )


class EndpointId(NamedTuple):
    """A trust domain, and the SPIFFE ID of the server that publishes its bundle."""

    domain: str
    spiffe_id: str


def endpoint_id(text: str) -> EndpointId:
    """Parse ``DOMAIN=SPIFFE-ID``."""
    domain, _, identity = text.partition("=")
    try:
        return EndpointId(parsers.trust_domain(domain), str(SpiffeId.parse(identity)))
    except IdentityError as error:
        raise typer.BadParameter(f"{error}; expected DOMAIN=spiffe://...") from error


class SourceFlags(NamedTuple):
    """The sources of resources and services."""

    store: Annotated[
        Path,
        parsers.directory_option(
            "--store",
            readable=False,
            help="The configuration store: a directory of YAML, kubernetes://[KUBECONFIG], or etcd://HOST:PORT. meshd "
            "watches it for changes.",
        ),
    ]
    applied: Annotated[
        Path | None,
        parsers.directory_option(
            "--applied",
            readable=False,
            help="Let commands such as `meshd apply` write to this directory, and never to that of --store. meshd "
            "reads both, and the files of --store take precedence.",
            show_default="the directory `applied` in the store",
        ),
    ] = None
    registry: Annotated[
        list[RegistryUrl] | None,
        typer.Option(
            "--registry",
            parser=parsers.flag_parser(registries.parse),
            metavar="URL",
            help="An additional service registry: kubernetes://[KUBECONFIG], consul://[HOST:PORT][?dc=DC] or "
            "nomad://[HOST:PORT][?namespace=NAMESPACE] (repeatable).",
        ),
    ] = None


class ListenFlags(NamedTuple):
    """Addresses of the control plane, and access to them."""

    listen: Annotated[
        ListenAddress | None,
        parsers.address_option(
            "--listen",
            help="The HTTPS address for proxies. They get configuration and certificates there, and register their services.",
            show_default=":15012, or the next free port",
        ),
    ] = None
    console: Annotated[
        ListenAddress | None,
        parsers.optional_address_option(
            "--console",
            help="The address of the web console, /ready and /metrics; `off` to disable.",
            show_default="127.0.0.1:15014, or the next free port",
        ),
    ] = None
    private_console: Annotated[
        bool,
        typer.Option(
            "--private-console",
            help="Require an operator login for the console (see `meshd operator`). /ready and /metrics stay open.",
        ),
    ] = False


def resources(text: str) -> str:
    """Check the resources of a container."""
    from meshd.config.kinds.containers import parse_resources

    parsers.flag_parser(parse_resources, str)(text or "{}")
    return text


class WebhookFlags(NamedTuple):
    """Webhooks for a Kubernetes cluster."""

    webhooks: Annotated[
        ListenAddress | None,
        parsers.address_option(
            "--webhooks",
            help="The HTTPS address for Kubernetes admission webhooks: validation (/validate) and sidecar injection (/inject).",
            show_default="off",
        ),
    ] = None
    webhook_service: Annotated[
        ServiceAddress,
        typer.Option(
            "--webhook-service",
            parser=service_address,
            metavar="NAMESPACE/NAME",
            help="The Kubernetes Service of this control plane. The cluster calls the webhooks there.",
            show_default="meshd-system/meshd-control",
        ),
    ] = ServiceAddress()
    proxy_image: Annotated[
        str,
        typer.Option("--proxy-image", metavar="IMAGE", help="The container image for injected sidecars."),
    ] = ""
    envoy_image: Annotated[
        str,
        typer.Option(
            "--envoy-image",
            metavar="IMAGE",
            help="The Envoy image for pods with the annotation meshd.dev/envoy.",
            show_default="Envoy's own image",
        ),
    ] = ""
    proxy_resources: Annotated[
        str,
        typer.Option(
            "--proxy-resources",
            parser=resources,
            metavar="JSON",
            help="Resource requests and limits for proxy containers, as in a pod spec.",
            show_default="requests 100m and 96Mi (128Mi for a gateway), limits 2 and 1Gi",
        ),
    ] = ""
    proxy_pull_secret: Annotated[
        list[str] | None,
        parsers.name_option(
            "--proxy-pull-secret",
            help="An image pull secret for --proxy-image, in each pod's namespace (repeatable).",
        ),
    ] = None
    capture: Annotated[
        str,
        parsers.choice_option(
            "--capture",
            choices=("init", "node"),
            help="What installs a pod's iptables rules: an init container, or `meshd capture node`.",
        ),
    ] = "init"
    revision: Annotated[
        str,
        parsers.name_option(
            "--revision",
            help="The control plane revision. Pods select it with the label istio.io/rev.",
        ),
    ] = "default"
    ambient_on_sidecars: Annotated[
        bool,
        typer.Option(
            "--ambient-on-sidecars",
            help="Let sidecars enforce waypoint policies, as with ambientOnSidecars in MeshConfig.",
        ),
    ] = False
    ingress_nginx_class: Annotated[
        str,
        parsers.name_option(
            "--ingress-nginx-class",
            help="Serve the Ingresses of this class as ingress-nginx does, as with ingressNginx in MeshConfig.",
        ),
    ] = ""
    ingress_nginx_internal_class: Annotated[
        str,
        parsers.name_option(
            "--ingress-nginx-internal-class",
            help="A second class for --ingress-nginx-class, which only gateways with the label istio=ingressgateway-internal serve.",
        ),
    ] = ""
    deploy_gateways: Annotated[
        bool,
        typer.Option(
            "--deploy-gateways/--no-deploy-gateways",
            help="Deploy proxies for each Gateway API Gateway whose class belongs to meshd. This needs --store "
            "kubernetes:// and --proxy-image.",
        ),
    ] = True
    secret_rbac: Annotated[
        bool,
        typer.Option(
            "--secret-rbac",
            help="As in Istio, give a proxy the keys in Secrets only if its service account may list the Secrets of its "
            "namespace. This needs --store kubernetes://.",
        ),
    ] = False
    secret_reader: Annotated[
        list[str] | None,
        typer.Option(
            "--secret-reader",
            metavar="NAMESPACE/NAME",
            help="A service account that needs no Role with --secret-rbac (repeatable).",
        ),
    ] = None


class MeshFlags(NamedTuple):
    """The names of the mesh and its cluster, and the state directory."""

    cluster: Annotated[
        str,
        parsers.name_option(
            "--cluster",
            help="The name of the local cluster in a multicluster mesh (Istio's clusterName).",
            show_default="Kubernetes",
        ),
    ] = ""
    mesh_config: shared.MeshConfigOption = None
    mesh_networks: shared.MeshNetworksOption = None
    state: Annotated[
        Path | None,
        parsers.state_option(
            help="The directory for the CA key, tokens, registrations and audit log (mode 0700).",
            show_default="~/.local/state/meshd/control",
        ),
    ] = None
    state_key: Annotated[
        Path | None,
        parsers.file_option(
            "--state-key",
            help="Share the CA, tokens, bans and operators with other control planes in the etcd of --store. The file holds the encryption "
            "key: 32 bytes in base64, the same for all control planes.",
        ),
    ] = None
    state_secret: Annotated[
        ServiceAddress | None,
        typer.Option(
            "--state-secret",
            parser=service_address,
            metavar="NAMESPACE/NAME",
            help="Keep the CA, tokens, bans and operators in this Secret of the cluster of --store, and share them with other "
            "control planes. --state is then only a copy.",
        ),
    ] = None
    abandon_root: Annotated[
        str,
        typer.Option(
            "--abandon-root",
            metavar="ID",
            help="Create a new CA because the one with this root ID is lost. All proxies must then rejoin.",
        ),
    ] = ""


class IdentityFlags(NamedTuple):
    """Identities of workloads."""

    trust_domain: Annotated[
        str,
        typer.Option(
            "--trust-domain",
            parser=parsers.trust_domain,
            metavar="DOMAIN",
            help="The trust domain of all identities.",
        ),
    ] = "cluster.local"
    certificate_ttl: Annotated[
        float,
        parsers.duration_option(
            "--certificate-ttl",
            help="Lifetime of workload certificates. Proxies renew them at half of their lifetime.",
            show_default="24h",
        ),
    ] = 24 * 3600.0


class NodeFlags(NamedTuple):
    """How machines join the mesh."""

    node_ca: Annotated[
        Path | None,
        parsers.file_option(
            "--node-ca",
            help="Let machines join with certificates from this CA (PEM). The certificate sets the node name.",
        ),
    ] = None
    node_kubernetes: Annotated[
        Path | None,
        parsers.file_option(
            "--node-kubernetes",
            help="A kubeconfig. The nodes of this cluster can join with the service account of their agent's pod; needs --node-account.",
        ),
    ] = None
    node_account: Annotated[
        list[str] | None,
        typer.Option(
            "--node-account",
            metavar="NAMESPACE/NAME",
            help="The service account of the agents' pods in that cluster (repeatable).",
        ),
    ] = None
    docker_nodes: Annotated[
        list[str] | None,
        parsers.name_option(
            "--docker-nodes",
            help="The machines whose containers may join (`meshd agent --docker`): a name, web-* or * (repeatable). "
            "Their labels can choose any identity, and publish hosts.",
        ),
    ] = None


EndpointIdsOption = Annotated[
    list[EndpointId] | None,
    typer.Option(
        "--bundle-endpoint-id",
        parser=endpoint_id,
        metavar="DOMAIN=SPIFFE-ID",
        help="The SPIFFE ID of the server at a trust domain's spiffeBundleUrl. Only for the profile https_spiffe (repeatable).",
    ),
]


@expand_flag_groups
def control(
    *,
    sources: SourceFlags,
    listeners: ListenFlags,
    admission: WebhookFlags,
    mesh: MeshFlags,
    identities: IdentityFlags,
    nodes: NodeFlags,
    ca: CaFlags,
    vault: VaultFlags,
    bundle_endpoint_id: EndpointIdsOption = None,
    acme: AcmeFlags,
    notify: NotifyFlags,
    log_format: shared.LogFormatOption = "text",
    log_level: shared.LogLevelOption = "info",
) -> None:
    """Run the control plane. It reads the configuration, issues certificates and configures all proxies.

    Example: meshd control --store ./config
    """
    _check_identity_flags(identities, nodes, ca, vault)
    _check_state_flags(sources.store, mesh)
    settings = ControlSettings(
        store=sources.store,
        applied=sources.applied and sources.applied.absolute(),
        registries=tuple(sources.registry or ()),
        **shared.other_flags(listeners),
        **shared.other_flags(admission, "proxy_pull_secret", "secret_reader"),
        secret_readers=tuple(admission.secret_reader or ()),
        proxy_pull_secrets=tuple(admission.proxy_pull_secret or ()),
        **shared.other_flags(mesh, "mesh_config", "mesh_networks"),
        mesh=MeshFiles(mesh.mesh_config, mesh.mesh_networks),
        **shared.other_flags(identities),
        **shared.other_flags(nodes, "docker_nodes", "node_account"),
        docker_nodes=tuple(nodes.docker_nodes or ()),
        node_accounts=tuple(nodes.node_account or ()),
        ca=ca.files(),
        vault=vault.settings(),
        endpoint_ids=tuple(bundle_endpoint_id or ()),
        acme=acme.settings(),
        notify=notify.settings(),
        logging=shared.logging_of(log_format, log_level),
    )
    if settings.applied is not None and str(settings.store).startswith(("kubernetes:", "etcd:")):
        raise typer.BadParameter("it needs a directory in --store", param_hint="--applied")
    if settings.secret_rbac and not str(settings.store).startswith("kubernetes:"):
        raise typer.BadParameter("it needs --store kubernetes://", param_hint="--secret-rbac")
    if settings.secret_readers and not settings.secret_rbac:
        raise typer.BadParameter("it needs --secret-rbac", param_hint="--secret-reader")
    if any(each.count("/") != 1 for each in settings.secret_readers):
        raise typer.BadParameter("write NAMESPACE/NAME", param_hint="--secret-reader")
    if settings.acme is not None and str(settings.store).startswith("kubernetes:"):
        message = "a Kubernetes cluster has cert-manager for this: use its certificates with credentialName"
        raise typer.BadParameter(message, param_hint="--acme")
    from meshd.app.control.program import run

    run(settings)


def _check_identity_flags(identities: IdentityFlags, nodes: NodeFlags, ca: CaFlags, vault: VaultFlags) -> None:
    if identities.certificate_ttl < 1.0:
        raise typer.BadParameter("the lifetime must be at least 1 second", param_hint="--certificate-ttl")
    if bool(nodes.node_kubernetes) != bool(nodes.node_account):
        raise typer.BadParameter("give --node-kubernetes and --node-account together", param_hint="--node-account")
    if vault.vault is not None and (ca.ca_cert, ca.ca_dir) != (None, None):
        raise typer.BadParameter("give --vault or your own CA (--ca-cert, --ca-dir), not both", param_hint="--vault")


def _check_state_flags(store: Path, mesh: MeshFlags) -> None:
    """Reject flags for the shared state that do not fit the store."""
    if mesh.state_key is not None:
        from meshd.app.control.store_url import is_etcd

        if not is_etcd(store):
            raise typer.BadParameter("this needs --store etcd://HOST:PORT", param_hint="--state-key")
    if mesh.state_secret is not None and not str(store).startswith("kubernetes:"):
        raise typer.BadParameter("this needs --store kubernetes://", param_hint="--state-secret")
