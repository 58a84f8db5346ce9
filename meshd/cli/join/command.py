"""``meshd token`` and ``meshd join``: commands that create join tokens and use them."""

from __future__ import annotations

import sys
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated

import typer

from meshd.cli.options import parsers, shared
from meshd.cli.output import OutputOption, emit, emit_data

# ``meshd token``: join tokens, with which a proxy gets its first certificate.

app = typer.Typer(no_args_is_help=True, rich_markup_mode=None, help="Create, list and revoke join tokens.")

StateOption = Annotated[
    Path | None,
    typer.Option(
        "--state",
        metavar="DIR",
        readable=False,
        help="The control plane's state directory.",
        show_default="~/.local/state/meshd/control",
    ),
]
ControlOption = Annotated[
    str,
    typer.Option(
        "--control",
        parser=parsers.control_url,
        metavar="URL",
        help="Use a control plane on another machine. You must be logged in as an admin (`meshd login`).",
        show_default="the state directory, else the control plane of the last `meshd login`",
    ),
]
TTL = 600.0
"""Seconds. SPIRE's join tokens have the same lifetime."""


@app.command("create")
def create(
    account: Annotated[
        str, typer.Argument(metavar="[SERVICE-ACCOUNT]", help="The same as --service-account.", show_default=False)
    ] = "",
    service_account: Annotated[
        str,
        typer.Option("--service-account", metavar="NAME", help="The service account of the proxy that uses the token."),
    ] = "",
    node: Annotated[
        str,
        typer.Option(
            "--node", metavar="NAME", help="Create a token for the node agent of this machine (`meshd agent`)."
        ),
    ] = "",
    namespace: shared.NamespaceOption = "default",
    ttl: Annotated[
        float,
        typer.Option(
            "--ttl",
            parser=parsers.seconds,
            metavar="DURATION",
            help="How long the token is valid.",
            show_default="10m",
        ),
    ] = TTL,
    state: StateOption = None,
    control: ControlOption = "",
    output: OutputOption = "table",
) -> None:
    """Create a join token for one proxy or one machine. It works only once.

    For a machine (--node) the token is for its node agent.

    Example: meshd sidecar --control https://mesh:15012 --token "$(meshd token create --service-account reviews)" ...
    """
    from meshd.cli.join.tokens import create_token

    if account and service_account:
        raise typer.BadParameter("a token is for only one service account")
    service_account = service_account or account
    if bool(service_account) == bool(node):
        raise typer.BadParameter("give --service-account for a proxy, or --node for a machine's agent")
    made = create_token(state, namespace, service_account, ttl, place(state, control), node=node)
    if output == "table":
        print(f"meshd: valid once until {when(made['expires'])} for {made['identity']}", file=sys.stderr)
        print(f"meshd: use it with --ca-hash {made['ca_hash']}", file=sys.stderr)
        if join := made.get("join"):
            # If the output goes to a file, the token must not appear on the screen.
            shown = made["token"] if sys.stdout.isatty() else "TOKEN"
            where = "this machine" if is_local(join) else "another machine"
            print(f"meshd: on {where}: meshd join {join} {shown}", file=sys.stderr)
            warn_if_local(join)
        print(made["token"])
    else:
        emit_data(output, made)


@app.command("list")
def list_(state: StateOption = None, control: ControlOption = "", output: OutputOption = "table") -> None:
    """List the join tokens, without their secrets."""
    from meshd.cli.join.tokens import list_tokens

    rows = list_tokens(state, place(state, control))
    if output == "table":
        rows = [row | {"expires": when(row["expires"])} for row in rows]
    emit(output, ("id", "identity", "expires", "state"), rows, empty="meshd: there are no tokens")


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


@app.command("revoke")
def revoke(
    token_id: Annotated[str, typer.Argument(metavar="ID", help="The ID, as in `meshd token list`.")],
    state: StateOption = None,
    control: ControlOption = "",
) -> None:
    """Revoke a join token."""
    from meshd.cli.join.tokens import revoke_token

    revoke_token(state, token_id, place(state, control))
    print(f"meshd: revoked {token_id}", file=sys.stderr)


def place(state: Path | None, control: str) -> str:
    """The control plane to use, "" for a state directory."""
    if state is not None and control:
        raise typer.BadParameter("give --state or --control, not both", param_hint="--state")
    if control or state is not None:
        return control
    from meshd.cli.join.tokens import logged_in

    return logged_in()


def is_local(url: str) -> bool:
    """Whether a control plane's URL works only on this machine."""
    from meshd.net.address import Address, is_loopback

    return is_loopback(Address.parse(url.removeprefix("https://").partition("#")[0]).host)


def warn_if_local(url: str) -> None:
    """Say why other machines cannot use a URL."""
    if is_local(url):
        print(
            "meshd: the control plane accepts connections only from this machine; start it with --listen :15012 for others",
            file=sys.stderr,
        )


def when(timestamp: float) -> str:
    """Format seconds since the epoch for people."""
    return datetime.fromtimestamp(timestamp, UTC).strftime("%Y-%m-%d %H:%M:%SZ")


# ``meshd join``.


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
    from meshd.cli.join.tokens import join as redeem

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
    identity = redeem(access)
    who = SpiffeId.parse(identity.spiffe_id)
    print(
        f"meshd: joined {access.url} as {who.namespace}/{who.service_account}; start the proxy of a service before "
        f"{when(identity.not_after)}, then it renews its certificate itself: {start_command(who.namespace, who.service_account)}",
        file=sys.stderr,
    )
