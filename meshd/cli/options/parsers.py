"""Parsers for the values of flags, such as addresses, durations and limits, and the flags that take such values."""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from functools import partial
from operator import attrgetter
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

import typer

from meshd.app.process.resources import AUTO
from meshd.app.settings import ListenAddress, PortMap, ServiceBind
from meshd.cli.options.choices import choice
from meshd.disk import bounded
from meshd.errors import ConfigError
from meshd.net.address import Address, is_ip_literal
from meshd.proxy.flags import Setting
from meshd.proxy.flags import parse as parse_limit
from meshd.text import NotText, read_text

PROTOCOLS = ("http", "http2", "grpc", "grpc-web", "https", "tls", "tcp")
"""The valid protocol names, as in the name of a Service's port."""
PORT_OFFSETS = range(100, 50_001)
"""The default ports are between 15000 and 15090. A smaller offset can give one of them, and the last port is 65535."""


class Label(NamedTuple):
    """A label of a workload."""

    key: str
    value: str


T = TypeVar("T")


def flag_parser(
    parse: Callable[[str], T], describe: Callable[[ConfigError], str] = attrgetter("message")
) -> Callable[[str], T]:
    """A parser that raises ``ConfigError``, as the parser of a flag."""

    def parse_flag(text: str) -> T:
        try:
            return parse(text)
        except ConfigError as error:
            raise typer.BadParameter(describe(error)) from error

    return parse_flag


address = flag_parser(Address.parse)
"""Parse ``[HOST]:PORT``."""
limit = flag_parser(parse_limit)
"""Parse ``NAME=VALUE`` of a limit."""
_local_address = flag_parser(partial(Address.parse, default_host="127.0.0.1"))


def remote_address(text: str) -> Address:
    """Parse ``HOST[:PORT]``. Without a port, it is 0."""
    if is_ip_literal(text.strip("[]")):
        return Address(text.strip("[]"), 0)
    parsed = address(text if ":" in text or text.isdigit() else f"{text}:0")
    if not parsed.host:
        raise typer.BadParameter(f"{text!r} is not an address: expected HOST[:PORT], as in 10.0.0.5")
    return parsed


def listen_address(text: str) -> ListenAddress:
    """Parse ``[HOST]:PORT``, an address to listen at."""
    return ListenAddress(address(text), explicit=True)


def listen_address_or_off(text: str) -> ListenAddress:
    """Parse ``[HOST]:PORT`` or ``off``."""
    return ListenAddress(None, explicit=True) if text == "off" else listen_address(text)


def port_offset(text: str) -> int:
    """Parse the number that is added to the default ports."""
    if re.fullmatch(r"[0-9]{1,5}", text) and (int(text) == 0 or int(text) in PORT_OFFSETS):
        return int(text)
    raise typer.BadParameter(
        f"{text!r} is not valid: expected 0, or a number from {PORT_OFFSETS[0]} to {PORT_OFFSETS[-1]}, as in 1000"
    )


def label(text: str) -> Label:
    """Parse ``KEY=VALUE``."""
    key, equals, value = text.partition("=")
    if not (equals and key):
        raise typer.BadParameter(f"{text!r} is not a label: expected KEY=VALUE, as in version=v2")
    if key == "kubernetes.io/hostname":
        # Injection passes the name of the node, which can be longer than the value of a label.
        value = value[:63].rstrip("-.")
    return Label(key, value)


def service_bind(text: str) -> ServiceBind:
    """Parse ``SERVICE:PORT=ADDR``."""
    service, equals, local = text.rpartition("=")
    host, colon, port = service.rpartition(":")
    if not (equals and colon and host and port.isascii() and port.isdigit() and 0 < int(port) < 65536):
        raise typer.BadParameter(
            f"{text!r} is not valid: expected SERVICE:PORT=ADDR, as in reviews:9080=127.0.0.1:9080"
        )
    return ServiceBind(host, int(port), _local_address(local))


def binds_with_named_variables(
    ctx: typer.Context, param: typer.CallbackParam, value: list[ServiceBind] | None
) -> list[ServiceBind] | None:
    """Add the binds of variables such as ``MESHD_SIDECAR_BIND_DB``, unless the command line has ``--bind``.

    An environment file keeps only the last line of a variable. With its own variable, each bind can have its own line.
    """
    source = ctx.get_parameter_source(str(param.name))
    if source is not None and source.name == "COMMANDLINE":
        return value
    binds = list(value or ())
    for name in sorted(name for name in os.environ if name.startswith(f"{ctx.auto_envvar_prefix}_BIND_")):
        try:
            binds += map(service_bind, os.environ[name].split())
        except typer.BadParameter as error:
            raise typer.BadParameter(error.message, param_hint=name) from error
    return binds or None


def port_map(text: str) -> PortMap:
    """Parse ``PORT=ADDR``."""
    port, equals, local = text.partition("=")
    if not (equals and port.isascii() and port.isdigit() and 0 < int(port) < 65536):
        raise typer.BadParameter(f"{text!r} is not valid: expected PORT=ADDR, as in 80=:8080")
    return PortMap(int(port), address(local))


def seconds(text: str | float) -> float:
    """Parse a duration: ``30``, ``0.5``, ``250ms``, ``10m``, ``24h``, ``7d``, ``2w``. Typer also passes the default value."""
    if not isinstance(text, str):
        return text
    units = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0, "w": 7 * 86400.0}
    number = text.rstrip("smhdw")
    unit = text[len(number) :]
    try:
        value = float(number) * units[unit or "s"]
    except (ValueError, KeyError):
        raise typer.BadParameter(
            f"{text!r} is not a duration: expected seconds, or a value such as 250ms, 10m, 24h, 7d"
        ) from None
    if not 0 <= value <= 10 * 365 * 86400:
        raise typer.BadParameter(f"{text!r} is out of range for a duration")
    return value


def workers(text: str | int) -> int:
    """Parse a number, or ``auto``. Typer also passes the default value here."""
    if text == "auto":
        return AUTO
    # Every command loads this module, and few of them need the messages.
    from meshd.protocol.messages.proxy import MAX_WORKERS

    if isinstance(text, str) and text.isascii() and text.isdigit() and 0 < int(text) <= MAX_WORKERS:
        return int(text)
    if isinstance(text, int):
        return text
    raise typer.BadParameter(f"{text!r} is not valid: expected a number from 1 to {MAX_WORKERS}, or auto")


def limits_with_variable(
    ctx: typer.Context, param: typer.CallbackParam, value: list[Setting] | None
) -> list[Setting] | None:
    """Add the limits of the environment variable before those of the flags, which have priority.

    In Kubernetes, the flags of a proxy already contain a limit, so its operator sets further limits with the variable.
    """
    source = ctx.get_parameter_source(str(param.name))
    if source is None or source.name != "COMMANDLINE":
        return value
    return [*(limit(each) for each in param.value_from_envvar(ctx) or ()), *(value or ())]


def trust_domain(text: str) -> str:
    """Parse a trust domain, the first part of a SPIFFE ID."""
    if re.fullmatch(r"[a-z0-9._-]{1,255}", text) is None:
        raise typer.BadParameter(
            f"{text!r} is not a trust domain: expected lower-case letters, digits, dots, dashes and underscores"
        )
    return text


def protocol(text: str) -> str:
    """Parse the protocol of a service. "" (the default) is allowed."""
    return choice(text, PROTOCOLS) if text else ""


def secret(value: str, file: Path | None, flag: str) -> str:
    """Read a secret from a value or a file. A file is safer, because other users can see a command line."""
    if value and file:
        raise typer.BadParameter(f"give --{flag} or --{flag}-file, not both")
    return read_file(file).strip() if file else value


def read_file(file: Path) -> str:
    """Read a small text file that a flag names."""
    try:
        return read_text(bounded.read_setting(file))
    except OSError as error:
        raise typer.BadParameter(f"{file}: {error.strerror}") from error
    except NotText as error:
        raise typer.BadParameter(f"{file}: {error}") from error


def control_url(text: str) -> str:
    """Parse ``https://HOST:PORT``. Scheme and port are optional. "" (the default) is allowed."""
    if not text:
        return ""
    scheme, separator, location = text.partition("://")
    if not separator:
        scheme, location = "https", text
    location = location.rstrip("/")
    if scheme != "https" or not location or "/" in location:
        raise typer.BadParameter(
            f"{text!r} is not a control plane: expected https://HOST:PORT, as in https://10.0.0.1:15012"
        )
    authority = address(location if location.rpartition(":")[2].isdigit() else f"{location}:15012")
    return f"https://{authority}"


def control_urls(text: str) -> str:
    """Parse several URLs, separated by commas."""
    return ",".join(map(control_url, text.split(",")))


def control_or_console_url(text: str) -> str:
    """Parse ``https://HOST:15012``, or ``http://HOST:15014`` for the console. "" is allowed."""
    if not text.startswith("http://"):
        return control_url(text)
    authority = text.removeprefix("http://").rstrip("/")
    return f"http://{address(authority if authority.rpartition(':')[2].isdigit() else f'{authority}:15014')}"


def reject_console_url(url: str) -> None:
    """Check ``--control`` for a command that needs the API."""
    if url.startswith("http://"):
        raise typer.BadParameter(
            "this command cannot use the console's address: give the API address, https://HOST:15012"
        )


address_option = partial(typer.Option, parser=listen_address, metavar="ADDR")
optional_address_option = partial(address_option, parser=listen_address_or_off)
duration_option = partial(typer.Option, parser=seconds, metavar="DURATION")
file_option = partial(typer.Option, metavar="FILE")
directory_option = partial(typer.Option, metavar="DIR")
name_option = partial(typer.Option, metavar="NAME")
namespace_option = partial(name_option, "--namespace", "-n")
state_option = partial(directory_option, "--state", readable=False)


def choice_option(*names: str, choices: tuple[str, ...], help: str, convert: Callable[[str], str] = str) -> Any:
    """A flag with one of a few words. ``convert`` gives a word its usual spelling."""
    return typer.Option(
        *names, parser=lambda text: choice(convert(text), choices), metavar="|".join(choices), help=help
    )
