"""``meshd capture``: redirects the connections of all programs on this machine to the sidecar (Linux, root)."""

from __future__ import annotations

import gc
import os
import sys
from typing import TYPE_CHECKING, Annotated, NamedTuple

import typer

from meshd.app.settings import Logging
from meshd.cli.options import parsers, shared
from meshd.cli.options.shared import expand_flag_groups
from meshd.cli.output import print_message
from meshd.errors import ConfigError
from meshd.net.linux import require_linux

if TYPE_CHECKING:
    from meshd.capture.iptables import CaptureConfig

app = typer.Typer(
    no_args_is_help=True,
    rich_markup_mode=None,
    help="Redirect traffic to the sidecar with iptables rules (Linux, as root).",
)

WILDCARD = "*"


def port_list(text: str) -> tuple[int, ...]:
    """Parse ports, as in ``80,443``."""
    ports = []
    for part in names(text):
        if not (part.isascii() and part.isdigit() and len(part) < 10 and 0 < int(part) < 65536):
            raise typer.BadParameter(f"{part!r:.40} is not a port: expected numbers separated by commas, as in 80,443")
        ports.append(int(part))
    return tuple(ports)


def ports_or_all(text: str) -> tuple[int, ...] | None:
    """Parse ``*`` (None) or ports, as in ``80,443``."""
    return None if text.strip() == WILDCARD else port_list(text)


def names(text: str) -> tuple[str, ...]:
    """Parse names, as in ``a,b``. They become parts of kernel rules."""
    parts = tuple(part.strip() for part in text.split(",") if part.strip())
    for name in parts:
        if name.startswith("-") or any(each.isspace() or not each.isprintable() or each in "\"'\\!" for each in name):
            raise typer.BadParameter(f"{name!r:.40} contains characters that a kernel rule cannot have")
    return parts


def names_or_all(text: str) -> tuple[str, ...] | None:
    """Parse ``*`` (None) or names, as in ``a,b``."""
    return None if text.strip() == WILDCARD else names(text)


SIDECAR_PORTS = "15020,15021,15090"
PORT_OPTION = {"min": 1, "max": 65535, "metavar": "PORT"}


class PortFlags(NamedTuple):
    """Which connections are redirected to the sidecar."""

    inbound_ports: Annotated[
        str,
        typer.Option(
            "--inbound-ports",
            "-b",
            metavar="PORTS|*",
            help="Capture inbound connections to these ports; * for all, '' for none.",
        ),
    ] = WILDCARD
    exclude_inbound_ports: Annotated[
        str,
        typer.Option(
            "--exclude-inbound-ports",
            "-d",
            metavar="PORTS",
            help="Do not capture inbound connections to these ports. Only with --inbound-ports '*'.",
        ),
    ] = SIDECAR_PORTS
    outbound_ranges: Annotated[
        str,
        typer.Option(
            "--outbound-ranges",
            "-i",
            metavar="CIDRS|*",
            help="Capture outbound connections to these addresses; * for all.",
        ),
    ] = WILDCARD
    exclude_outbound_ranges: Annotated[
        str,
        typer.Option(
            "--exclude-outbound-ranges",
            "-x",
            metavar="CIDRS",
            help="Do not capture outbound connections to these addresses.",
        ),
    ] = ""
    outbound_ports: Annotated[
        str,
        typer.Option(
            "--outbound-ports",
            "-q",
            metavar="PORTS",
            help="Always capture outbound connections to these ports, for any address.",
        ),
    ] = ""
    exclude_outbound_ports: Annotated[
        str,
        typer.Option(
            "--exclude-outbound-ports",
            "-o",
            metavar="PORTS",
            help="Do not capture outbound connections to these ports.",
        ),
    ] = ""


class SidecarFlags(NamedTuple):
    """The user and the ports of the sidecar."""

    proxy_uid: Annotated[
        str,
        typer.Option(
            "--proxy-uid",
            "-u",
            metavar="USERS",
            help="The users that the sidecar runs as. Their connections are never captured.",
        ),
    ] = "1337"
    proxy_gid: Annotated[
        str,
        typer.Option(
            "--proxy-gid",
            "-g",
            metavar="GROUPS",
            help="The groups that the sidecar runs as. Their connections are never captured.",
            show_default="the same as --proxy-uid",
        ),
    ] = ""
    outbound_port: Annotated[
        int,
        typer.Option("--outbound-port", "-p", help="The sidecar's outbound port.", **PORT_OPTION),
    ] = 15001
    inbound_port: Annotated[
        int,
        typer.Option("--inbound-port", "-z", help="The sidecar's inbound port.", **PORT_OPTION),
    ] = 15006
    tunnel_port: Annotated[
        int,
        typer.Option("--tunnel-port", "-e", help="The HBONE tunnel port. It is never captured.", **PORT_OPTION),
    ] = 15008


class DnsFlags(NamedTuple):
    """Capture of DNS queries."""

    dns: Annotated[
        bool, typer.Option("--dns", help="Also redirect DNS queries to the sidecar (`meshd sidecar --dns`).")
    ] = False
    dns_port: Annotated[int, typer.Option("--dns-port", help="The sidecar's DNS port.", **PORT_OPTION)] = 15053
    dns_servers: Annotated[
        str,
        typer.Option(
            "--dns-servers",
            metavar="ADDRESSES|*",
            help="Capture only the queries to these name servers; * for all name servers.",
            show_default="the name servers of /etc/resolv.conf",
        ),
    ] = ""


class ExclusionFlags(NamedTuple):
    """Programs and network interfaces with other rules."""

    groups: Annotated[
        str, typer.Option("--groups", metavar="GROUPS|*", help="Capture only processes in these groups; * for all.")
    ] = WILDCARD
    exclude_groups: Annotated[
        str, typer.Option("--exclude-groups", metavar="GROUPS", help="Do not capture processes in these groups.")
    ] = ""
    exclude_interfaces: Annotated[
        str,
        typer.Option(
            "--exclude-interfaces",
            "-c",
            metavar="NAMES",
            help="Do not capture traffic on these network interfaces.",
        ),
    ] = ""
    reroute_interfaces: Annotated[
        str,
        typer.Option(
            "--reroute-interfaces",
            "-k",
            metavar="NAMES",
            help="Network interfaces of local virtual machines. Their traffic is captured as outbound traffic.",
        ),
    ] = ""


class KernelFlags(NamedTuple):
    """Details of the kernel rules."""

    inbound_mode: Annotated[
        str,
        parsers.choice_option(
            "--inbound-mode",
            "-m",
            choices=("REDIRECT", "TPROXY"),
            convert=str.upper,
            help="TPROXY preserves the client's source IP. With REDIRECT, applications see 127.0.0.6.",
        ),
    ] = "REDIRECT"
    tproxy_mark: Annotated[
        int | None,
        typer.Option(
            "--tproxy-mark",
            "-t",
            help="With --dry-run and TPROXY: print Istio's rules for a privileged proxy, with this packet mark.",
            min=1,
        ),
    ] = None
    tproxy_route_table: Annotated[
        int | None,
        typer.Option("--tproxy-route-table", "-r", help="For --dry-run: Istio's TPROXY routing table.", min=1, max=252),
    ] = None
    loopback: Annotated[
        str,
        typer.Option("--loopback", metavar="CIDR", help="The IPv4 loopback range. It is never captured."),
    ] = "127.0.0.1/32"
    drop_invalid: Annotated[
        bool,
        typer.Option(
            "--drop-invalid",
            help="Drop packets that conntrack marks as invalid. Otherwise the kernel answers them with a reset.",
        ),
    ] = False


@app.command("install")
@expand_flag_groups
def install(
    *,
    ports: PortFlags,
    proxy: SidecarFlags,
    dns_flags: DnsFlags,
    exclusions: ExclusionFlags,
    kernel: KernelFlags,
    ipv6: Annotated[
        bool | None,
        typer.Option("--ipv6/--no-ipv6", help="Also capture IPv6.", show_default="on with an IPv6 address"),
    ] = None,
    dry_run: Annotated[
        bool,
        typer.Option(
            "--dry-run", "-n", help="Print the rules for iptables-restore, but do not install them. This needs no root."
        ),
    ] = False,
) -> None:
    """Install iptables rules that redirect traffic to the sidecar. Earlier rules are replaced.

    The rules stay when the sidecar stops. Connections then fail closed. The sidecar must run as the user of
    --proxy-uid.

    Example: sudo meshd capture install --dns --exclude-outbound-ports 22
    """
    from meshd.capture.kernel import Machine, describe, has_ipv6, install_in_pod, install_rules

    config = config_of(ports, proxy, dns_flags, exclusions, kernel, ipv6=has_ipv6() if ipv6 is None else ipv6)
    if dry_run:
        sys.stdout.write(describe(config))
        return
    is_pod = ipv6 is None and "KUBERNETES_SERVICE_HOST" in os.environ
    replaced = (install_in_pod if is_pod else install_rules)(config, Machine())
    print_message(f"connections are captured{' (earlier rules are replaced)' if replaced else ''}")


def config_of(
    ports: PortFlags,
    proxy: SidecarFlags,
    dns_flags: DnsFlags,
    exclusions: ExclusionFlags,
    kernel: KernelFlags,
    *,
    ipv6: bool,
) -> CaptureConfig:
    """The settings of all flags, checked."""
    from meshd.capture.iptables import CaptureConfig, Mode

    inbound, outbound = ports_or_all(ports.inbound_ports), names_or_all(ports.outbound_ranges)
    if inbound is not None and ports.exclude_inbound_ports not in {"", SIDECAR_PORTS}:
        raise typer.BadParameter("needs --inbound-ports '*'", param_hint="--exclude-inbound-ports")
    servers = servers_of(dns_flags)
    mode = Mode(kernel.inbound_mode) if kernel.tproxy_mark or kernel.tproxy_route_table else Mode.REDIRECT
    return CaptureConfig(
        outbound_port=proxy.outbound_port,
        inbound_port=proxy.inbound_port,
        tunnel_port=proxy.tunnel_port,
        dns_port=dns_flags.dns_port,
        uids=names(proxy.proxy_uid),
        gids=names(proxy.proxy_gid) or names(proxy.proxy_uid),
        mode=mode,
        original_source=kernel.inbound_mode == Mode.TPROXY and mode is Mode.REDIRECT,
        mark=kernel.tproxy_mark or CaptureConfig().mark,
        route_table=kernel.tproxy_route_table or CaptureConfig().route_table,
        all_inbound=inbound is None,
        inbound_ports=inbound or (),
        excluded_inbound_ports=port_list(ports.exclude_inbound_ports),
        all_outbound=outbound is None,
        outbound_ranges=outbound or (),
        excluded_outbound_ranges=names(ports.exclude_outbound_ranges),
        outbound_ports=port_list(ports.outbound_ports),
        excluded_outbound_ports=port_list(ports.exclude_outbound_ports),
        groups=names_or_all(exclusions.groups),
        excluded_groups=names(exclusions.exclude_groups),
        excluded_interfaces=names(exclusions.exclude_interfaces),
        rerouted_interfaces=names(exclusions.reroute_interfaces),
        dns=dns_flags.dns,
        all_dns=dns_flags.dns and servers is None,
        dns_servers=servers or (),
        drop_invalid=kernel.drop_invalid,
        ipv6=ipv6,
        loopback=kernel.loopback,
    )


def servers_of(dns_flags: DnsFlags) -> tuple[str, ...] | None:
    """The name servers whose queries are captured; None means all."""
    from meshd.capture.kernel import name_servers

    addresses = names_or_all(dns_flags.dns_servers)
    if not dns_flags.dns:
        return ()
    if addresses is None:
        return None
    servers = addresses or name_servers()
    if not servers:
        raise typer.BadParameter("/etc/resolv.conf has no name server: give --dns-servers", param_hint="--dns")
    return servers


@app.command("node")
def node(log_format: shared.LogFormatOption = "text", log_level: shared.LogLevelOption = "info") -> None:
    """Install the rules in the pods of this Kubernetes node.

    Each pod with a sidecar requests its rules, and needs no privileges. The Helm chart runs this command on each node,
    in a container in the host's PID namespace.

    Example: meshd capture node
    """
    require_linux("`meshd capture node`", "where the Helm chart runs it on each node")
    from meshd.app.process import logs
    from meshd.capture.node.daemon import run

    logs.set_up(Logging(log_format, log_level))
    gc.enable()
    run(pod_config, _create_event)


def _create_event(pod: str, reason: str) -> str:
    # Only the child loads the client for the API server, which needs more memory than the rest of this program.
    from meshd.cli.capture.events import create_event

    create_event(pod, reason)
    return ""


def pod_config(flags: list[str]) -> CaptureConfig:
    """The settings for the flags that injection writes into a pod. Every pod can send flags, so no others are accepted.

    Raises:
        ConfigError: a flag is unknown or not valid.
    """
    words = [word for word in flags if word != "--dns"]
    values = dict(zip(words[::2], words[1::2], strict=False))
    if unknown := values.keys() - {"-u", "-g", "-b", "-d", "-i", "-x", "-q", "-o", "-c", "-k", "-m"}:
        raise ConfigError(f"the flag {min(unknown)[:40]!r} is unknown: upgrade the DaemonSet meshd-node")
    if len(words) % 2:
        raise ConfigError(f"the flag {words[-1][:40]!r} has no value")
    if (mode := values.get("-m", "REDIRECT")) not in {"REDIRECT", "TPROXY"}:
        raise ConfigError(f"{mode[:40]!r} is not an interception mode: use REDIRECT or TPROXY")
    selection = zip(("-b", "-d", "-i", "-x", "-q", "-o"), PortFlags(), strict=True)
    try:
        config = config_of(
            PortFlags(*(values.get(flag, default) for flag, default in selection)),
            SidecarFlags(values.get("-u", SidecarFlags().proxy_uid), values.get("-g", "")),
            # The name servers of the node are not those of the pod.
            DnsFlags(dns="--dns" in flags, dns_servers=WILDCARD),
            ExclusionFlags(exclude_interfaces=values.get("-c", ""), reroute_interfaces=values.get("-k", "")),
            KernelFlags(mode),
            ipv6=False,
        )
    except typer.BadParameter as error:
        raise ConfigError(error.message) from error
    config.check_untrusted()
    return config


@app.command("wait")
def wait(
    node_capture: Annotated[  # noqa: ARG001 - the node reads it from the command line
        str, typer.Option("--node-capture", metavar="JSON", help="The list of flags for `meshd capture install`.")
    ],
) -> None:
    """Wait until the node has installed the rules of this pod.

    The init container istio-validation runs this command.

    Example: meshd capture wait '--node-capture=["-u","1337"]'
    """
    from meshd.capture.node.status import wait_captured

    wait_captured()


@app.command("remove")
def remove() -> None:
    """Remove the rules. Connections then go directly to their destinations."""
    from meshd.capture.kernel import Machine, remove_rules

    had_rules = remove_rules(Machine())
    print_message("connections are no longer captured" if had_rules else "there were no rules to remove")
