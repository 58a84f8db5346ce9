"""``meshd sidecar``."""

from __future__ import annotations

import socket
from collections import Counter
from typing import Annotated, Final, NamedTuple

import typer

from meshd.app.proxy.probes import AppProbes
from meshd.app.proxy.probes import parse as parse_probes
from meshd.app.settings import AUTO_PORT, AUTO_UPSTREAM, ListenAddress, ServiceBind, SidecarSettings, Workload
from meshd.cli.options import parsers, shared
from meshd.cli.options.project import with_project_mesh
from meshd.cli.options.shared import expand_flag_groups
from meshd.net.address import Address, is_ip_literal
from meshd.net.linux import require_linux

AUTO: Final = Address("auto", AUTO_PORT)
"""The value of ``--upstream auto``. Compare it by identity, because a host can have this name."""


def metrics(text: str) -> str:
    """Check the ports and paths. See ``app/proxy/app_metrics.py``."""
    if text:
        from meshd.app.proxy.app_metrics import parse

        parsers.flag_parser(parse, str)(text)
    return text


def long_polls(text: str) -> str:
    """Check the paths, and join them with commas."""
    if not text:
        return text
    from meshd.protocol.messages.long_polls import long_poll_paths, long_polls_problem

    if problem := long_polls_problem(text):
        raise typer.BadParameter(problem)
    return ",".join(long_poll_paths(text))


def upstream_address(text: str) -> Address:
    """Parse ``[HOST]:PORT`` or ``auto``."""
    return AUTO if text == "auto" else parsers.address(text)


def source_address(text: str) -> str:
    """Parse an IP address without a port."""
    host = text.strip("[]")
    if text and not is_ip_literal(host):
        raise typer.BadParameter(f"{text!r} is not an IP address: give one without a port, such as 127.0.0.6")
    return host


class ApplicationFlags(NamedTuple):
    """The service of the sidecar."""

    upstream: Annotated[
        Address | None,
        typer.Option(
            "--upstream",
            parser=upstream_address,
            metavar="[HOST]:PORT",
            help="The application's address. Without a host, it is at 127.0.0.1 or ::1. For `meshd run`, `auto` finds its "
            "port, and holds requests while it restarts.",
        ),
    ] = None
    upstream_source: Annotated[
        str,
        typer.Option(
            "--upstream-source",
            parser=source_address,
            metavar="IP",
            help="The source IP for all connections to --upstream. With 127.0.0.1, an application that trusts this "
            "address trusts every caller.",
            show_default="127.0.0.1, but an address of this machine for TCP callers from other machines",
        ),
    ] = ""
    service: Annotated[str, parsers.name_option("--service", help="The service name that callers use.")] = ""
    protocol: Annotated[
        str,
        typer.Option(
            "--protocol",
            parser=parsers.protocol,
            metavar="|".join(parsers.PROTOCOLS),
            help="The application's protocol. Set it for gRPC behind a gateway.",
            show_default="detected: HTTP or TCP",
        ),
    ] = ""
    version: Annotated[
        str, typer.Option("--version", metavar="V", help="The application's version. It sets the label `version`.")
    ] = ""
    long_polls: Annotated[
        str,
        typer.Option(
            "--long-polls",
            parser=long_polls,
            metavar="PATHS",
            help="The paths of the service's long polls, such as /poll,/events, for the detection of incidents. If you "
            "define its Service yourself, use the annotation meshd.dev/long-polls there.",
        ),
    ] = ""


class AddressFlags(NamedTuple):
    """The addresses of the sidecar."""

    inbound: Annotated[
        ListenAddress | None,
        parsers.address_option(
            "--inbound",
            help="The listen address for inbound traffic. Without a mesh, the default address accepts requests only "
            "from this machine.",
            show_default=":15006, or the next free port",
        ),
    ] = None
    plain: Annotated[
        bool,
        typer.Option(
            "--plain",
            help="Also accept requests from other machines while there is no control plane: without mutual TLS and policies.",
        ),
    ] = False
    outbound: Annotated[
        ListenAddress | None,
        parsers.address_option(
            "--outbound",
            help="The listen address for outbound traffic. The application uses it as HTTP_PROXY, or names the service"
            " in the Host header.",
            show_default="127.0.0.1:15001, or the next free port",
        ),
    ] = None
    outbound_user: Annotated[
        list[str] | None,
        typer.Option(
            "--outbound-user",
            metavar="USER",
            help="Another user of this machine who may call through --outbound and --bind: a name, a number, or * for "
            "all (repeatable).",
            show_default="root, the sidecar's user and group, and the application",
        ),
    ] = None
    bind: Annotated[
        list[ServiceBind] | None,
        typer.Option(
            "--bind",
            parser=parsers.service_bind,
            callback=parsers.binds_with_named_variables,
            metavar="SERVICE:PORT=ADDR",
            help="Forward a local port to one mesh service (repeatable). For one environment variable per port, add a "
            "suffix such as _DB.",
        ),
    ] = None
    advertise: Annotated[
        Address | None,
        typer.Option(
            "--advertise",
            parser=parsers.remote_address,
            metavar="HOST[:PORT]",
            help="The address that other proxies use for this sidecar. Default: the address from which it connects to "
            "the control plane, with the port of --inbound.",
        ),
    ] = None
    tunnel: Annotated[
        bool,
        typer.Option(
            "--tunnel",
            help="Serve and call through a gateway with --tunnels. The sidecar then needs only outgoing connections, "
            "so it works behind NAT.",
        ),
    ] = False
    dns: Annotated[
        ListenAddress | None,
        parsers.address_option(
            "--dns",
            help="Run the DNS proxy at this address. Names outside the mesh are forwarded to the name servers of "
            "/etc/resolv.conf. `meshd capture install --dns` redirects queries to port 15053.",
            show_default="off",
        ),
    ] = None


class IntegrationFlags(NamedTuple):
    """Integration with the mesh, the kernel and the kubelet."""

    group: Annotated[
        str,
        parsers.name_option(
            "--group",
            help="A WorkloadGroup in the same namespace. The service gets its labels, ports, locality, weight and health check.",
        ),
    ] = ""
    exec_probes: Annotated[
        bool,
        typer.Option(
            "--exec-probes",
            help="Allow exec probes: health checks that run a command from the mesh's configuration on this machine, "
            "as this user.",
        ),
    ] = False
    captured: Annotated[
        bool,
        typer.Option(
            "--captured",
            help="Run as a transparent proxy for all ports (`meshd capture`), as in a pod. Use it instead of --upstream.",
        ),
    ] = False
    node_capture: Annotated[
        str,
        typer.Option(
            "--node-capture",
            metavar="JSON",
            help="Wait at startup until `meshd capture node` has installed the rules for this list of flags. Injection"
            " sets this flag.",
        ),
    ] = ""
    istio_agent: Annotated[
        ListenAddress | None,
        parsers.address_option(
            "--istio-agent",
            help="Serve metrics, /healthz/ready and /quitquitquit here too, for scripts that expect Istio's agent. "
            "Injection sets 127.0.0.1:15020. The first two are also served at this port of $POD_IP.",
            show_default="off",
        ),
    ] = None
    app_probes: Annotated[
        AppProbes | None,
        typer.Option(
            "--app-probes",
            parser=parsers.flag_parser(parse_probes, str),
            metavar="JSON",
            help="The application's Kubernetes probes, by their paths at --health. The sidecar sends them for the kubelet. `meshd inject` sets this flag.",
        ),
    ] = None
    app_metrics: Annotated[
        str,
        typer.Option(
            "--app-metrics",
            parser=metrics,
            metavar="PORT/PATH",
            help="The application's Prometheus metrics. The sidecar serves them together with its own at --health, "
            "path /stats/prometheus. Separate several pages with commas.",
        ),
    ] = ""


class SidecarFlags(NamedTuple):
    """All flags of a sidecar."""

    application: ApplicationFlags
    addresses: AddressFlags
    integration: IntegrationFlags
    control_flags: shared.ControlFlags
    namespace: shared.NamespaceOption = "default"
    service_account: shared.ServiceAccountOption = ""
    label: shared.LabelsOption = None
    config: shared.ConfigOption = None


@expand_flag_groups
def sidecar(*, flags: SidecarFlags, proxy_flags: shared.ProxyFlags) -> None:
    """Run a sidecar proxy for one service.

    It applies mutual TLS, routes and policies to the service's inbound and outbound traffic. Without a control plane
    and without --config it is a plain proxy, which accepts requests only from this machine.

    Example: meshd sidecar --upstream :8080 --service reviews --version v1
    """
    if flags.application.upstream is AUTO:
        message = "only `meshd run` can find the port, because it starts the application: use it, or give [HOST]:PORT"
        raise typer.BadParameter(message, param_hint="--upstream")
    settings = proxy_flags.apply_to(prepare_sidecar(flags))
    from meshd.app.proxy.sidecar import run

    run(settings if settings.plain or settings.is_standalone else with_project_mesh(settings))


def prepare_sidecar(flags: SidecarFlags) -> SidecarSettings:
    """The settings that only sidecars have. With ``--node-capture``, it blocks until the node has installed the rules."""
    _check_flags(flags)
    application, addresses, integration = flags.application, flags.addresses, flags.integration
    if integration.captured:
        require_linux("--captured", "which redirects connections; use --upstream, with --bind or HTTP_PROXY for calls")
    if integration.node_capture:
        from meshd.capture.node.status import wait_captured

        wait_captured()
    labels = dict(flags.label or [])
    if application.version:
        labels["version"] = application.version
    workload = Workload(
        flags.namespace, flags.service_account, application.service, tuple(sorted(labels.items())), integration.group
    )
    upstream = AUTO_UPSTREAM if application.upstream is AUTO else application.upstream
    # A source address belongs to one family.
    loopback_ports = [upstream.port] if upstream and not (upstream.host or application.upstream_source) else []
    return SidecarSettings(
        finds_upstream=application.upstream is AUTO,
        upstream=Address(upstream.host or "127.0.0.1", upstream.port) if upstream else None,
        loopback_ports=frozenset(loopback_ports),
        upstream_source=application.upstream_source,
        protocol=application.protocol,
        long_polls=application.long_polls,
        **shared.other_flags(addresses, "bind", "outbound_user"),
        outbound_users=tuple(addresses.outbound_user or ()),
        binds=tuple(addresses.bind or ()),
        **shared.other_flags(integration, "group", "node_capture"),
        control=flags.control_flags.access(),
        workload=workload,
        config=tuple(flags.config or ()),
    )


def _check_flags(flags: SidecarFlags) -> None:
    application, addresses, integration, control_flags, *_, config = flags
    upstream = application.upstream
    if upstream is not None and integration.captured:
        raise typer.BadParameter("give --upstream or --captured, not both", param_hint="--captured")
    if upstream is None and not (application.service or config or integration.captured):
        message = "give the address of the application, --upstream [HOST]:PORT. If it only sends requests, --service NAME is enough"
        raise typer.BadParameter(message, param_hint="--upstream")
    if upstream is not None and upstream.port == 0:
        raise typer.BadParameter("the port of an application cannot be 0", param_hint="--upstream")
    if application.upstream_source:
        _check_source(application.upstream_source, upstream)
    if config and application.protocol:
        raise typer.BadParameter(
            "this does not work with --config: the name of the Service's port defines the protocol",
            param_hint="--protocol",
        )
    if application.long_polls and (config or upstream is None):
        raise typer.BadParameter(
            "this needs --upstream and a control plane: otherwise, give the Service the annotation meshd.dev/long-polls",
            param_hint="--long-polls",
        )
    if config and control_flags.control:
        raise typer.BadParameter("give --control or --config, not both", param_hint="--config")
    if addresses.plain and (config or control_flags.control or integration.captured):
        flag = "--config" if config else "--control" if control_flags.control else "--captured"
        raise typer.BadParameter(f"give {flag} or --plain, not both", param_hint="--plain")
    if addresses.tunnel and (config or addresses.plain):
        raise typer.BadParameter("this needs a control plane: omit --config and --plain", param_hint="--tunnel")
    binds = Counter(f"{each.host.lower()}:{each.port}" for each in addresses.bind or ())
    if duplicate := next((name for name, count in binds.items() if count > 1), None):
        raise typer.BadParameter(
            f"{duplicate} is given twice: a sidecar has one address for each port of a service. "
            "For all addresses of the machine, use 0.0.0.0:PORT",
            param_hint="--bind",
        )


def _check_source(source: str, upstream: Address | None) -> None:
    """Reject a source address with which every connection to the application would fail."""
    hint = "--upstream-source"
    if upstream is None:
        raise typer.BadParameter("this needs --upstream. With --captured, the source is 127.0.0.6", param_hint=hint)
    host = upstream.host or "127.0.0.1"
    if is_ip_literal(host) and (":" in host) != (":" in source):
        raise typer.BadParameter(f"{source} and {host} must both be IPv4 or both be IPv6", param_hint=hint)
    try:
        with socket.socket(socket.AF_INET6 if ":" in source else socket.AF_INET) as sock:
            sock.bind((source, 0))
    except OSError as error:
        raise typer.BadParameter(
            f"{source} is not an address of this machine ({error.strerror}): add it to a network interface",
            param_hint=hint,
        ) from error
