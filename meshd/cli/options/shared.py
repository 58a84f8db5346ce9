"""Flags that several commands share, and groups of flags that a command reads as one value.

All commands use ``-f/--file`` for files, ``--control`` for the control plane, and ``-o/--output`` for printed results
(``cli/output.py``).

A command has a parameter whose type is a ``NamedTuple`` of options. On the command line each field is a separate
option, at the position of that parameter.
"""

from __future__ import annotations

import inspect
import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import wraps
from inspect import Parameter
from pathlib import Path
from typing import Annotated, Any, NamedTuple, TypeVar, get_type_hints

import attrs
import typer

from meshd.app.process.resources import AUTO
from meshd.app.settings import ControlAccess, ListenAddress, Logging, ProxySettings
from meshd.cli.options import parsers
from meshd.protocol.messages.scraping import scraping_settings
from meshd.proxy.flags import Setting
from meshd.proxy.variables import LOG_FORMATS, LOG_LEVELS

AdminOption = Annotated[
    ListenAddress | None,
    parsers.optional_address_option(
        "--admin",
        help="The admin address; `off` to disable. On Linux, only root and meshd's user and group can use it without MESHD_ADMIN_CREDENTIAL.",
        show_default="127.0.0.1:15000, or the next free port",
    ),
]
HealthOption = Annotated[
    ListenAddress | None,
    parsers.optional_address_option(
        "--health",
        help="The address for readiness probes: /healthz/ready, or /healthz/application to include the "
        "application; `off` to disable.",
        show_default=":15021, or the next free port",
    ),
]
StatsOption = Annotated[
    ListenAddress | None,
    parsers.optional_address_option(
        "--stats",
        help="The address for Prometheus metrics (/stats/prometheus); `off` to disable. Without this flag, "
        "only clients with private addresses get them.",
        show_default=":15090, or the next free port",
    ),
]
PortOffsetOption = Annotated[
    int | None,
    typer.Option(
        "--port-offset",
        parser=parsers.port_offset,
        metavar="N",
        help="Add N to all default ports: with 1000, port 15090 becomes 16090. Use 1000 for a machine's second "
        "proxy, 2000 for the third. A port in use is then an error. Explicit addresses do not change.",
        show_default="none",
    ),
]
LogFormatOption = Annotated[
    str,
    parsers.choice_option(
        "--log-format",
        choices=LOG_FORMATS,
        help="The log format on standard error. `json` also applies to the access log.",
    ),
]
LogLevelOption = Annotated[str, parsers.choice_option("--log-level", choices=LOG_LEVELS, help="The minimum log level.")]
AccessLogOption = Annotated[
    str,
    typer.Option(
        "--access-log",
        metavar="PATH|-|off",
        help="Where to write the access log: a file, `-` for standard output, or `off`.",
    ),
]
LimitOption = Annotated[
    list[Setting] | None,
    typer.Option(
        "--limit",
        parser=parsers.limit,
        callback=parsers.limits_with_variable,
        metavar="NAME=VALUE",
        help="Override a connection limit, size limit or timeout, as in connections-per-source=100 (repeatable).",
    ),
]
ListsOption = Annotated[
    Path | None,
    parsers.directory_option(
        "--lists",
        exists=True,
        file_okay=False,
        help="The only directory from which AccessLists and Passwords may read files.",
        show_default="none",
    ),
]
AdaptersOption = Annotated[
    Path | None,
    parsers.directory_option(
        "--adapters",
        exists=True,
        file_okay=False,
        help="The only directory from which Adapter resources may run Python files.",
        show_default="none",
    ),
]
RedisLoginsOption = Annotated[
    Path | None,
    parsers.file_option(
        "--redis-logins",
        exists=True,
        dir_okay=False,
        help="A file with passwords for the Redis servers of rate limits and quotas, one per line: redis://USER:PASSWORD@HOST:PORT.",
        show_default="none",
    ),
]
WorkersOption = Annotated[
    int | None,
    typer.Option(
        "--workers",
        parser=parsers.workers,
        metavar="N|auto",
        help="The number of worker processes. `auto` uses ProxyConfig's concurrency, or else the number of CPUs.",
        show_default="1",
    ),
]
EnvoyOption = Annotated[
    str,
    typer.Option(
        "--envoy",
        metavar="PROGRAM",
        help="Use Envoy as the data plane: the name or path of its binary. --workers then sets its threads "
        "(default `auto`).",
        show_default="none",
    ),
]
DrainTimeoutOption = Annotated[
    float | None,
    typer.Option(
        "--drain-timeout",
        parser=parsers.seconds,
        metavar="SECONDS",
        help="How long active requests may take to finish at a shutdown, hot restart or listener removal.",
        show_default="MeshConfig's terminationDrainDuration (shutdown) or drainDuration, else 5",
    ),
]
TakeoverOption = Annotated[
    bool,
    typer.Option(
        "--takeover",
        help="Hot restart with zero downtime: take over the running proxy's ports, then let it drain.",
    ),
]
DetachOption = Annotated[
    bool,
    typer.Option(
        "--detach",
        help="With --takeover: continue in the background. The command exits when the new process is ready, and "
        "fails if it cannot replace a running one.",
    ),
]
ControlOption = Annotated[
    str,
    typer.Option(
        "--control",
        parser=parsers.control_urls,
        metavar="URL",
        help="The control plane, as https://HOST:15012; separate replicas with commas. The default is your local "
        "control plane.",
    ),
]
TokenOption = Annotated[
    str, typer.Option("--token", metavar="TOKEN", help="Join token for the first certificate (`meshd token create`).")
]
TokenFileOption = Annotated[Path | None, parsers.file_option("--token-file", help="A file that holds the join token.")]
TrustBundleOption = Annotated[
    Path | None,
    parsers.file_option("--trust-bundle", help="A file with the mesh's root certificates (PEM)."),
]
CaHashOption = Annotated[
    str,
    typer.Option(
        "--ca-hash", metavar="sha256:HEX", help="Hash of the root certificate's public key, instead of --trust-bundle."
    ),
]
ControlOrConsoleOption = Annotated[
    str,
    typer.Option(
        "--control",
        parser=parsers.control_or_console_url,
        metavar="URL",
        help="The control plane to use: https://HOST:15012, or its console at http://HOST:15014.",
        show_default="that of the `meshd up` project, else yours on this machine, else that of the last `meshd login`",
    ),
]
NamespaceOption = Annotated[str, parsers.namespace_option(help="The workload's namespace.")]
ProxyNamespaceOption = Annotated[str | None, parsers.namespace_option(help="Only proxies in this namespace.")]
FilesOption = Annotated[
    list[Path] | None,
    typer.Option("--file", "-f", metavar="PATH", help="A file or directory; `-` is standard input (repeatable)."),
]
"""Files that a command reads. The parameter has the name ``file``, so that MESHD_<COMMAND>_FILE is its variable."""
MoreFilesArgument = Annotated[list[Path] | None, typer.Argument(metavar="[PATH]...", help="More paths, as with -f.")]
ServiceAccountOption = Annotated[
    str,
    parsers.name_option(
        "--service-account",
        help="The workload's service account: its identity in authorization policies.",
        show_default="the service's name",
    ),
]
LabelsOption = Annotated[
    list[parsers.Label] | None,
    typer.Option("--label", "-l", parser=parsers.label, metavar="KEY=VALUE", help="A workload label (repeatable)."),
]
ConfigOption = Annotated[
    list[Path] | None,
    typer.Option(
        "--config",
        "-c",
        metavar="FILE_OR_DIR",
        help="Run standalone from these files, without a control plane. Changes are reloaded automatically (repeatable).",
    ),
]
MeshConfigOption = Annotated[
    Path | None,
    parsers.file_option(
        "--mesh-config",
        help="A file with a MeshConfig, or with the ConfigMap that holds it. It replaces the one in the configuration.",
    ),
]
MeshNetworksOption = Annotated[
    Path | None,
    parsers.file_option(
        "--mesh-networks",
        help="A file with MeshNetworks, or with the ConfigMap that holds them. It replaces those in the configuration.",
    ),
]
StateOption = Annotated[
    Path | None,
    parsers.state_option(
        help="The directory where the proxy stores its last valid configuration and its certificates.",
        show_default="~/.local/state/meshd",
    ),
]


def input_paths(file: list[Path] | None, more: list[Path] | None) -> list[Path]:
    """The paths of ``--file`` and of the arguments. At least one is needed."""
    paths = [*(file or ()), *(more or ())]
    if not paths:
        raise typer.BadParameter("give a file, a directory, or `-`", param_hint="--file")
    return paths


def logging_of(format: str, level: str) -> Logging:
    """The logging flags of a program without an access log, as one value."""
    return Logging(format, level, "off")


class ControlFlags(NamedTuple):
    """The control plane of a proxy, and the proof of identity for the first certificate."""

    control: ControlOption = ""
    token: TokenOption = ""
    token_file: TokenFileOption = None
    trust_bundle: TrustBundleOption = None
    ca_hash: CaHashOption = ""

    def access(self) -> ControlAccess:
        """The access of these flags, checked against each other."""
        url, token, token_file, bundle, ca_hash = self
        if bundle and ca_hash:
            raise typer.BadParameter("give --trust-bundle or --ca-hash, not both")
        if ca_hash and not (ca_hash.startswith("sha256:") and len(ca_hash) == len("sha256:") + 64):
            raise typer.BadParameter("expected sha256: and 64 hexadecimal digits, as `meshd token create` prints it")
        if (token or token_file or bundle or ca_hash) and not url:
            raise typer.BadParameter("--token, --trust-bundle and --ca-hash need --control URL")
        secret, roots = parsers.secret(token, token_file, "token"), parsers.read_file(bundle) if bundle else ""
        return ControlAccess(url, secret, trust_bundle=roots, ca_hash=ca_hash, token_file=token_file)


Settings = TypeVar("Settings", bound=ProxySettings)


class ProxyFlags(NamedTuple):
    """The flags that sidecars and gateways share."""

    state: StateOption = None
    port_offset: PortOffsetOption = None
    admin: AdminOption = None
    health: HealthOption = None
    stats: StatsOption = None
    limit: LimitOption = None
    adapters: AdaptersOption = None
    lists: ListsOption = None
    workers: WorkersOption = None
    envoy: EnvoyOption = ""
    redis_logins: RedisLoginsOption = None
    drain_timeout: DrainTimeoutOption = None
    takeover: TakeoverOption = False
    detach: DetachOption = False
    access_log: AccessLogOption = "-"
    log_format: LogFormatOption = "text"
    log_level: LogLevelOption = "info"

    def apply_to(self, settings: Settings, metadata: Mapping[str, str] | None = None) -> Settings:
        """The settings with the values of these flags and of Istio's variables, which ``metadata`` overrides."""
        if self.detach and not self.takeover:
            raise typer.BadParameter("needs --takeover", param_hint="--detach")
        if getattr(settings, "tunnel", False) and (self.envoy or self.workers not in (None, 1)):
            raise typer.BadParameter("this needs a single process: omit --envoy and --workers", param_hint="--tunnel")
        if self.port_offset is not None:
            settings = with_port_offset(settings, self.port_offset)
        return attrs.evolve(
            settings,
            scraping=scraping_settings({**os.environ, **(metadata or {})}),
            limits=tuple(self.limit or ()),
            workers=self.workers if self.workers is not None else AUTO if self.envoy else 1,
            logging=Logging(self.log_format, self.log_level, self.access_log),
            **other_flags(self, "port_offset", "limit", "workers", "log_format", "log_level", "access_log"),
        )


def other_flags(group: NamedTuple, *converted: str) -> dict[str, Any]:
    """The values of a group, except those that the caller converts. Each has the name of its field in the settings.

    A flag without a value is left out, so that its field keeps the default.
    """
    return {name: value for name, value in group._asdict().items() if value is not None and name not in converted}


def with_port_offset(settings: Settings, offset: int) -> Settings:
    """The settings with ``offset`` added to each default port."""
    values = attrs.asdict(settings, recurse=False)
    addresses: dict[str, Any] = {
        name: value.with_offset(offset) for name, value in values.items() if isinstance(value, ListenAddress)
    }
    return attrs.evolve(settings, **addresses)


def expand_flag_groups(command: Callable[..., None]) -> Callable[..., None]:
    """The same command for typer, where every option is a parameter. A group can contain groups."""
    declared = inspect.signature(command, eval_str=True).parameters.values()

    @wraps(command)
    def flat(**values: Any) -> None:
        command(**_group_values(declared, values))

    options = list(_flat_parameters(declared))
    vars(flat)["__signature__"] = inspect.Signature(options)
    flat.__annotations__ = {each.name: each.annotation for each in options}
    return flat


def _group_parameters(group: Any) -> Iterator[Parameter]:
    """The fields of a group of flags; none for other types."""
    for name, hint in get_type_hints(group, include_extras=True).items() if hasattr(group, "_fields") else ():
        default = group._field_defaults.get(name, Parameter.empty)
        yield Parameter(name, Parameter.KEYWORD_ONLY, default=default, annotation=hint)


def _flat_parameters(declared: Iterable[Parameter]) -> Iterator[Parameter]:
    for each in declared:
        yield from list(_flat_parameters(_group_parameters(each.annotation))) or [each]


def _group_values(declared: Iterable[Parameter], values: dict[str, Any]) -> dict[str, Any]:
    return {
        each.name: each.annotation(**_group_values(fields, values))
        if (fields := list(_group_parameters(each.annotation)))
        else values[each.name]
        for each in declared
    }


def in_namespace(proxy: str, namespace: str | None) -> str:
    """The name of a proxy with the value of ``--namespace``."""
    return f"{proxy.removesuffix(f'.{namespace}')}.{namespace}" if namespace else proxy
