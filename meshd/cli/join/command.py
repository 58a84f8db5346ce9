"""``meshd join``: its flags and its output."""

from __future__ import annotations

import os
import re
import sys
from contextlib import nullcontext
from typing import Annotated

import typer

from meshd.cli.clock import format_time
from meshd.cli.options import parsers, shared
from meshd.cli.output import print_message
from meshd.cli.sudo import ServiceUser, acting_as, create_home, find_systemd_user
from meshd.errors import StartError
from meshd.net.address import Address
from meshd.units import SECONDS

DEFAULT_TIMEOUT = 60 * SECONDS


def is_gateway(namespace: str, account: str) -> bool:
    """Whether an identity is that of the unit of the gateway."""
    return namespace == "istio-system" and account.endswith("gateway")


def upstream_address(text: str) -> Address:
    """Parse the address of an application. It becomes a part of a command and of a file of settings."""
    address = parsers.address(text)
    if address.port == 0 or not re.fullmatch(r"[A-Za-z0-9._:-]*", address.host):
        raise typer.BadParameter(f"{text!r} is not the address of an application: expected [HOST]:PORT, as in :8080")
    return address


def start_command(namespace: str, account: str) -> str:
    """How to start the proxy that uses the certificate of this service account."""
    from meshd.cli.clients.meshes import runs_as_service_user

    by_systemd = runs_as_service_user()
    if is_gateway(namespace, account):
        units = "meshd-gateway.socket meshd-gateway.service"
        return f"sudo systemctl enable --now {units}" if by_systemd else "meshd gateway"
    if by_systemd:
        return (
            f"set MESHD_SIDECAR_UPSTREAM=:PORT in /etc/meshd/sidecar-{account}.env, and run"
            f" `sudo systemctl enable --now meshd-sidecar@{account}`"
        )
    return "meshd sidecar --upstream :PORT"


def join(
    url: Annotated[
        str,
        typer.Argument(
            metavar="URL", help="The control plane and the hash of its root certificate: https://HOST:15012#sha256:..."
        ),
    ],
    token: Annotated[
        str, typer.Argument(metavar="TOKEN", help="The join token (`meshd token create`); `-` is standard input.")
    ],
    *,
    upstream: Annotated[
        Address | None,
        typer.Option(
            "--upstream",
            parser=upstream_address,
            metavar="[HOST]:PORT",
            help="The application's address. Also start its sidecar with systemd, now and at each boot, and wait until"
            " the service is in the mesh. This needs sudo.",
        ),
    ] = None,
    start: Annotated[
        bool,
        typer.Option(
            "--start", help="Start the proxy as --upstream does, for a gateway or a service that only sends requests."
        ),
    ] = False,
    tunnel: Annotated[
        bool, typer.Option("--tunnel", help="Start the sidecar with --tunnel, because this machine is behind NAT.")
    ] = False,
    timeout: Annotated[
        float,
        parsers.duration_option(
            "--timeout",
            help="How long to wait for the application.",
            show_default="60s",
        ),
    ] = DEFAULT_TIMEOUT,
    ca_hash: shared.CaHashOption = "",
    trust_bundle: shared.TrustBundleOption = None,
) -> None:
    """Add this machine to a mesh. Its proxies then need no flags for the control plane.

    `meshd token create` prints the complete command on the control plane's machine. Without --upstream, start the
    sidecar yourself: `meshd sidecar --upstream :8080`. Only the current user can read the stored files.

    Example: meshd join https://10.0.0.1:15012#sha256:... meshd1....
    """
    from meshd.certs.spiffe.id import SpiffeId
    from meshd.cli.join.identity import redeem_token
    from meshd.protocol.messages.returns import RETURN_PERIOD

    urls, _, pin = url.partition("#")
    if not (pin or ca_hash or trust_bundle):
        raise typer.BadParameter(
            "the URL needs the hash of the control plane's root certificate, #sha256:... at its end: copy the URL that "
            "`meshd token create` prints",
            param_hint="URL",
        )
    if pin and ca_hash:
        raise typer.BadParameter("the URL already has a hash", param_hint="--ca-hash")
    if tunnel and not (start or upstream is not None):
        message = "this needs --upstream or --start. Otherwise, give it to `meshd sidecar`"
        raise typer.BadParameter(message, param_hint="--tunnel")
    text = sys.stdin.read(4096).strip() if token == "-" else token  # noqa: S105 - no password, a dash
    access = shared.ControlFlags(parsers.control_urls(urls), text, None, trust_bundle, pin or ca_hash).access()
    user = _find_user_of_units() if start or upstream is not None else None
    with acting_as(user) if user else nullcontext():
        identity = redeem_token(access)
    spiffe_id = SpiffeId.parse(identity.spiffe_id)
    if user is not None:
        print_message(f"joined {access.url} as {spiffe_id.namespace}/{spiffe_id.service_account}")
        _start_proxy(user, spiffe_id.namespace, spiffe_id.service_account, upstream, timeout, tunnel=tunnel)
        return
    print_message(
        f"joined {access.url} as {spiffe_id.namespace}/{spiffe_id.service_account}; start the proxy of a service before "
        f"{format_time(identity.not_after + RETURN_PERIOD)}, then it renews its certificate itself: {start_command(spiffe_id.namespace, spiffe_id.service_account)}"
    )


def _find_user_of_units() -> ServiceUser:
    """Check that a unit can be started, before the token is used."""
    from meshd.cli.join.units import has_units

    user = find_systemd_user(os.environ, names_mesh=True) if os.geteuid() == 0 else None
    if user is None or not has_units():
        raise StartError(
            "--upstream and --start need sudo and meshd's systemd units, which the Debian package installs. Otherwise "
            "omit the flag, and then run `meshd sidecar --upstream :PORT`. The token is still valid"
        )
    os.environ.update(user.environment())
    create_home(user)
    return user


def _start_proxy(
    user: ServiceUser, namespace: str, account: str, upstream: Address | None, timeout: float, *, tunnel: bool
) -> None:
    from meshd.cli.clients.runner import run_async
    from meshd.cli.join import units

    if upstream is None and is_gateway(namespace, account):
        name, pid, usage = units.GATEWAY_UNITS[-1], units.start_gateway(), ""
    else:
        unit, pid = units.start_sidecar(namespace, account, upstream, tunnel=tunnel)
        name, usage = (
            unit.name,
            f". It calls others with http_proxy=http://127.0.0.1:{units.OUTBOUND_PORT + unit.offset}",
        )
        if upstream is not None and not tunnel:
            usage += f", and other machines must reach port {units.INBOUND_PORT + unit.offset}"
    print_message(f"started {name}, which also starts at boot")
    with acting_as(user):
        problem = run_async(units.wait_serving, pid, timeout)
    if problem:
        raise StartError(
            f"{account} is not in the mesh yet: {problem}. {name} keeps running and needs no new token", exit_code=1
        )
    print_message(f"{namespace}/{account} is in the mesh{usage}")
