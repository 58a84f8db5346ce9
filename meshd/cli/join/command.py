"""``meshd join``: its flags and its output."""

from __future__ import annotations

import sys
from typing import Annotated

import typer

from meshd.cli.clock import format_time
from meshd.cli.options import parsers, shared
from meshd.cli.output import print_message


def start_command(namespace: str, account: str) -> str:
    """How to start the proxy that uses the certificate of this service account."""
    from meshd.cli.clients.control import runs_as_service_user

    by_systemd = runs_as_service_user()
    if namespace == "istio-system" and account.endswith("gateway"):
        units = "meshd-gateway.socket meshd-gateway.service"
        return f"sudo systemctl enable --now {units}" if by_systemd else "meshd gateway"
    if by_systemd:
        return (
            f"write MESHD_SIDECAR_UPSTREAM=:PORT into /etc/meshd/sidecar-{account}.env, and run"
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
    ca_hash: shared.CaHashOption = "",
    trust_bundle: shared.TrustBundleOption = None,
) -> None:
    """Add this machine to a mesh. Its proxies then need no flags for the control plane.

    `meshd token create` prints the complete command on the control plane's machine. Then start the proxy of the
    service that the token is for: `meshd sidecar --upstream :8080`. Only the current user can read the stored files.

    Example: meshd join https://10.0.0.1:15012#sha256:... meshd1....
    """
    from meshd.certs.spiffe.id import SpiffeId
    from meshd.cli.join.identity import redeem_token

    where, _, pin = url.partition("#")
    if not (pin or ca_hash or trust_bundle):
        raise typer.BadParameter(
            "the URL needs the hash of the control plane's root certificate, #sha256:... at its end: copy the URL that "
            "`meshd token create` prints",
            param_hint="URL",
        )
    if pin and ca_hash:
        raise typer.BadParameter("the URL already has a hash", param_hint="--ca-hash")
    text = sys.stdin.read(4096).strip() if token == "-" else token  # noqa: S105 - no password, a dash
    access = shared.control_access(parsers.control_urls(where), text, None, trust_bundle, pin or ca_hash)
    identity = redeem_token(access)
    who = SpiffeId.parse(identity.spiffe_id)
    print_message(
        f"joined {access.url} as {who.namespace}/{who.service_account}; start the proxy of a service before "
        f"{format_time(identity.not_after)}, then it renews its certificate itself: {start_command(who.namespace, who.service_account)}"
    )
