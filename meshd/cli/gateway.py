"""``meshd gateway``."""

from __future__ import annotations

import re
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, NamedTuple

import attrs
import typer

from meshd.app.settings import (
    AcmeSettings,
    GatewaySettings,
    ListenAddress,
    MeshFiles,
    PortMap,
    Workload,
    is_empty_directory,
    may_redirect,
)
from meshd.cli.options import parsers, shared
from meshd.cli.options.acme import AcmeFlags
from meshd.cli.options.project import with_project_mesh
from meshd.cli.options.shared import expand_flag_groups
from meshd.errors import ConfigError
from meshd.net.address import Address, is_wildcard_host

if TYPE_CHECKING:
    from meshd.config.documents.publish import Destination, Site

INGRESS = parsers.Label("istio", "ingressgateway")


def tunnel_address(text: str) -> Address:
    """Parse ``[HOST:]PORT``."""
    address = parsers.address(f":{text}" if text.isdecimal() else text)
    if address.host and is_wildcard_host(address.host):
        raise typer.BadParameter(
            "HOST is the public name or address to which sidecars connect: give that, or only PORT"
        )
    return address


PortsOption = Annotated[
    list[PortMap] | None,
    typer.Option(
        "--port",
        "-p",
        parser=parsers.port_map,
        metavar="N=ADDR",
        help="Map a Gateway port to a listen address, as in 80=:8080 (repeatable).",
    ),
]
IstioMetricsOption = Annotated[
    ListenAddress | None,
    parsers.address_option(
        "--istio-metrics",
        help="Serve the metrics and /healthz/ready here too, as Istio's agent does. Pods get :15020.",
        show_default="off",
    ),
]
TunnelsOption = Annotated[
    Address | None,
    typer.Option(
        "--tunnels",
        parser=tunnel_address,
        metavar="[HOST:]PORT",
        help="Take the tunnels of sidecars with --tunnel at this port, such as 15009. They connect to HOST, or else to "
        "the host at which they reach the control plane.",
        show_default="off",
    ),
]
NameOption = Annotated[str, parsers.name_option("--name", help="The gateway's workload name.")]
ProxyConfigOption = Annotated[
    str,
    typer.Option(
        "--proxy-config",
        metavar="YAML",
        help="ProxyConfig overrides for this gateway, as in the annotation proxy.istio.io/config: "
        "'gatewayTopology: {numTrustedProxies: 1}'.",
    ),
]


class PublishFlags(NamedTuple):
    """Sites that need no configuration file."""

    publish: Annotated[
        list[str] | None,
        typer.Option(
            "--publish",
            metavar="HOST[/PATH]=ADDR",
            help="Route a host or path prefix to an HTTP server, as in example.com/api=:4000 (repeatable). With --acme"
            " the host uses HTTPS, unless it begins with http://. With https://, a name such as shop.localhost gets a"
            " certificate from meshd's local CA.",
        ),
    ] = None
    redirect_www: Annotated[
        bool,
        typer.Option(
            "--redirect-www",
            help="Redirect www.HOST to each HOST of --publish, or the reverse if HOST begins with www.",
        ),
    ] = False
    strip_prefix: Annotated[
        list[str] | None,
        typer.Option(
            "--strip-prefix",
            metavar="HOST/PATH",
            help="Remove PATH from the requests of this site of --publish (repeatable).",
        ),
    ] = None
    host_header: Annotated[
        list[str] | None,
        typer.Option(
            "--host-header",
            metavar="[HOST[/PATH]=]VALUE",
            help="Send this Host header to the server of one site of --publish, or of all, as in localhost:5173"
            " (repeatable).",
        ),
    ] = None
    cert: Annotated[
        list[Path] | None,
        typer.Option(
            "--cert",
            metavar="FILE",
            readable=False,
            help="Serve HTTPS with this certificate (PEM) at the hosts of --publish for which it is valid (repeatable).",
        ),
    ] = None
    key: Annotated[
        list[Path] | None,
        typer.Option(
            "--key",
            metavar="FILE",
            readable=False,
            help="The private key for each --cert, in the same order.",
            show_default="in the same file",
        ),
    ] = None
    print_yaml: Annotated[
        bool,
        typer.Option("--print-yaml", help="Print the resources of --publish as a file for --config, and exit."),
    ] = False

    def loopback_ports(self) -> frozenset[int]:
        """The ports of the servers that ``--publish`` gives without a host."""
        matches = (re.search(r"=\s*(?:http://)?:?([0-9]{1,5})/?\s*$", text.lower()) for text in self.publish or ())
        return frozenset(int(match[1]) for match in matches if match)

    def sites(self, acme: AcmeSettings | None) -> Sequence[tuple[Site, Destination]]:
        """The sites of ``--publish`` with their settings, each with one of its servers."""
        if not self.publish:
            for name, value in self._asdict().items():
                if value:
                    raise typer.BadParameter("this needs --publish", param_hint=f"--{name.replace('_', '-')}")
            return ()
        # A gateway with a control plane does not load the modules for YAML.
        from meshd.cli.publish import standalone

        certificates = standalone.read_certificates(self.cert or (), self.key or ())
        sites = standalone.read_sites(self.publish, acme, certificates, redirect_www=self.redirect_www)
        return standalone.with_rewrites(sites, self.strip_prefix or (), self.host_header or ())


def _sites_text(
    sites: Sequence[tuple[Site, Destination]],
    labels: Mapping[str, str],
    ports: Sequence[PortMap],
    *,
    redirect_www: bool,
) -> str:
    """The resources of the sites as YAML; "" without any."""
    if not sites:
        return ""
    from meshd.config.documents.publish import resources_text, server_resources

    try:
        return resources_text(
            server_resources(sites, labels, redirect_www=redirect_www, may_redirect=may_redirect(ports))
        )
    except ConfigError as error:
        raise typer.BadParameter(error.message, param_hint="--publish") from error


@expand_flag_groups
def gateway(
    *,
    publish_flags: PublishFlags,
    port: PortsOption = None,
    tunnels: TunnelsOption = None,
    config: shared.ConfigOption = None,
    mesh_config: shared.MeshConfigOption = None,
    mesh_networks: shared.MeshNetworksOption = None,
    control_flags: shared.ControlFlags,
    name: NameOption = "istio-ingressgateway",
    namespace: shared.NamespaceOption = "istio-system",
    service_account: shared.ServiceAccountOption = "",
    label: shared.LabelsOption = None,
    proxy_config: ProxyConfigOption = "",
    istio_metrics: IstioMetricsOption = None,
    acme_flags: AcmeFlags,
    proxy_flags: shared.ProxyFlags,
) -> None:
    """Run an ingress or egress gateway.

    Gateway and VirtualService resources configure it. A Gateway's selector must match this proxy's labels
    (istio=ingressgateway, unless you set --label). The resources come from the control plane, from --publish, or from
    files with --config. If the directory of --config is empty, they come from the control plane.

    Example: meshd gateway --config gw.yaml

    Example of a site with HTTPS: meshd gateway --publish example.com=:3000 --acme you@example.com
    """
    if control_flags.control and not all(map(is_empty_directory, config or ())):
        raise typer.BadParameter("give --control or --config, not both", param_hint="--config")
    if control_flags.control and publish_flags.publish:
        raise typer.BadParameter("give --control or --publish, not both", param_hint="--publish")
    is_standalone = bool(config or publish_flags.publish)
    if not is_standalone and (mesh_config or mesh_networks):
        raise typer.BadParameter("this needs --config: a control plane has its own", param_hint="--mesh-config")
    acme = acme_flags.settings()
    if acme is not None and not is_standalone:
        raise typer.BadParameter("this needs --config or --publish", param_hint="--acme")
    from meshd.config.model.discovery.localities import merge_locality_labels

    labels = merge_locality_labels(dict(label or ()), dict([INGRESS]))
    sites = publish_flags.sites(acme)
    published = _sites_text(sites, labels, port or (), redirect_www=publish_flags.redirect_www)
    if publish_flags.print_yaml:
        print(published, end="")
        return
    settings = GatewaySettings(
        ports=tuple(port or ()),
        tunnels=tunnels,
        control=control_flags.access(),
        workload=Workload(namespace, service_account, name, tuple(sorted(labels.items()))),
        config=tuple(config or ()),
        mesh=MeshFiles(mesh_config, mesh_networks),
        acme=acme,
        published=published,
        loopback_ports=publish_flags.loopback_ports(),
        sites=tuple(dict.fromkeys(site for site, _ in sites)),
        istio_metrics=istio_metrics or ListenAddress(None),
    )
    _run(proxy_flags.apply_to(*_with_proxy_config(settings, proxy_config)))


def _run(settings: GatewaySettings) -> None:
    from meshd.app.proxy.gateway import empty_directories, run

    has_files = settings.is_standalone and not empty_directories(settings)
    if has_files and settings.tunnels is not None:
        raise typer.BadParameter("this needs a control plane: omit --config and --publish", param_hint="--tunnels")
    run(settings if has_files else with_project_mesh(settings))


def _with_proxy_config(settings: GatewaySettings, text: str) -> tuple[GatewaySettings, Mapping[str, str]]:
    """The settings with the topology of ``--proxy-config``, and its ``proxyMetadata``."""
    if not text:
        return settings, {}
    from meshd.control.kubernetes.injection.annotations import CONFIG, proxy_settings, unused_gateway_settings

    try:
        own = proxy_settings({CONFIG: text}, {})
    except ConfigError as error:
        raise typer.BadParameter(error.message, param_hint="--proxy-config") from error
    for problem in unused_gateway_settings({CONFIG: text}):
        print(f"meshd: warning: --proxy-config: {problem}", file=sys.stderr)
    return attrs.evolve(settings, topology=own.topology), own.metadata
