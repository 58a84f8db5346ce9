"""``meshd agent``. ``features/docker/cli/agent.py`` adds the flags for containers."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, NamedTuple

import attrs
import typer

from meshd.app.settings import AgentSettings, ListenAddress, Logging, MachineCertificate
from meshd.cli.options import parsers, shared
from meshd.cli.options.project import enter_project
from meshd.cli.options.shared import expand_flag_groups
from meshd.features import load_part
from meshd.net.linux import require_linux


class JoinFlags(NamedTuple):
    """How the machine joins the mesh, and how it proves its identity the first time."""

    control: shared.ControlOption = ""
    token: Annotated[
        str,
        typer.Option(
            "--token", metavar="TOKEN", help="Join token for this machine (`meshd token create --node NAME`)."
        ),
    ] = ""
    token_file: shared.TokenFileOption = None
    trust_bundle: shared.TrustBundleOption = None
    ca_hash: shared.CaHashOption = ""
    node: Annotated[
        str,
        parsers.name_option(
            "--node",
            help="This machine's name in the mesh.",
            show_default="the name in the token or certificate",
        ),
    ] = ""
    certificate: Annotated[
        Path | None,
        parsers.file_option(
            "--certificate",
            help="Join with an existing machine certificate and its chain (PEM); needs --key.",
        ),
    ] = None
    key: Annotated[Path | None, parsers.file_option("--key", help="The private key of --certificate (PEM).")] = None
    kubernetes_token: Annotated[
        Path | None,
        parsers.file_option(
            "--kubernetes-token",
            help="Join as the Kubernetes node of this pod. The file holds a projected service account token for the audience meshd.",
        ),
    ] = None

    def proof(self) -> MachineCertificate | None:
        """The certificate of the machine, if the flags give one. At most one proof of identity is allowed."""
        proofs = {
            "--token": self.token or self.token_file,
            "--certificate": self.certificate,
            "--kubernetes-token": self.kubernetes_token,
        }
        flags = [flag for flag, value in proofs.items() if value]
        if len(flags) > 1:
            raise typer.BadParameter(f"give {' or '.join(flags)}, not both", param_hint=flags[-1])
        if (self.certificate is None) != (self.key is None):
            raise typer.BadParameter("give --certificate and --key together", param_hint="--key")
        return None if self.certificate is None or self.key is None else MachineCertificate(self.certificate, self.key)


class LocalFlags(NamedTuple):
    """Files and addresses of the agent on this machine."""

    socket: Annotated[
        Path | None,
        typer.Option(
            "--socket",
            metavar="PATH",
            help="The Unix socket of the SPIFFE Workload API.",
            show_default="/run/meshd-agent/agent.sock for root, else agent.sock in the user's runtime directory",
        ),
    ] = None
    state: Annotated[
        Path | None,
        parsers.state_option(
            help="The directory for this machine's own certificate.",
            show_default="~/.local/state/meshd/agent",
        ),
    ] = None
    keep_keys: Annotated[
        bool,
        typer.Option(
            "--keep-keys",
            help="Also store the workloads' private keys in --state, so that a restarted agent can serve them without "
            "a control plane.",
        ),
    ] = False
    admin: Annotated[
        ListenAddress | None,
        parsers.optional_address_option(
            "--admin",
            help="The admin address: /ready, /entries, /stats/prometheus.",
            show_default="off",
        ),
    ] = None


@expand_flag_groups
def agent(
    *,
    join: JoinFlags,
    local: LocalFlags,
    log_format: shared.LogFormatOption = "text",
    log_level: shared.LogLevelOption = "info",
) -> None:
    """Run the node agent. It serves the SPIFFE Workload API, with the identities that WorkloadIdentity resources define.

    Example: meshd agent --control https://mesh:15012 --ca-hash sha256:... --token-file token
    """
    run_agent(agent_settings(join, local, shared.logging_of(log_format, log_level)))


def agent_settings(join: JoinFlags, local: LocalFlags, logging: Logging) -> AgentSettings:
    """The settings of these flags."""
    require_linux(
        "the node agent",
        "which identifies processes and captures container traffic; use sidecars, or run it in a container",
    )
    certificate = join.proof()
    access = shared.ControlFlags(join.control, join.token, join.token_file, join.trust_bundle, join.ca_hash).access()
    return AgentSettings(
        control=access,
        node=join.node,
        certificate=certificate,
        kubernetes_token=join.kubernetes_token,
        **shared.other_flags(local),
        logging=logging,
    )


def run_agent(settings: AgentSettings) -> None:
    """Run the agent. Without a control plane in its settings, it joins the mesh of the project."""
    from meshd.app.agent.program import run

    if not settings.control.url and (runtime := enter_project()) is not None:
        state = settings.state or runtime / "state" / "agent"
        settings = attrs.evolve(settings, control=load_part("up", "control_access")(runtime), state=state)
    run(settings)
