"""``meshd agent``."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Annotated, NamedTuple

import attrs
import typer

from meshd.app.settings import AgentSettings, ControlAccess, ListenAddress, MachineCertificate
from meshd.capture.docker.settings import DockerSettings
from meshd.cli.options import parsers, shared
from meshd.cli.options.project import enter_project
from meshd.cli.options.shared import expand_flag_groups
from meshd.features import load_part
from meshd.net.address import is_ip_literal, is_wildcard_host
from meshd.net.linux import require_linux

DOCKER = DockerSettings()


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


class DockerFlags(NamedTuple):
    """The containers of a Docker engine."""

    docker: Annotated[
        bool,
        typer.Option(
            "--docker",
            help="Inject a sidecar into each container with the label sidecar.istio.io/inject=true, and capture its traffic.",
        ),
    ] = False
    docker_socket: Annotated[
        Path, typer.Option("--docker-socket", metavar="PATH", help="The Docker engine's socket.")
    ] = DOCKER.socket
    proxy_image: Annotated[
        str,
        typer.Option(
            "--proxy-image",
            metavar="IMAGE",
            help="The image of the sidecars and the gateway.",
            show_default="the agent's own image, else meshd with this version",
        ),
    ] = ""
    advertise: Annotated[
        str,
        typer.Option(
            "--advertise",
            metavar="IP",
            help="The host address at which other machines reach the containers, with mutual TLS.",
            show_default="only this machine",
        ),
    ] = ""
    tunnel: Annotated[
        bool,
        typer.Option(
            "--tunnel",
            help="Connect all containers through tunnels, so that this machine needs only outgoing connections.",
        ),
    ] = False
    tunnel_address: Annotated[
        str,
        typer.Option(
            "--tunnel-address",
            metavar="IP",
            help="The host address at which the gateway takes the tunnels of other machines, at port 15009.",
            show_default="no tunnels",
        ),
    ] = ""
    http_port: Annotated[
        int, typer.Option("--http-port", metavar="N", min=1, max=65535, help="The gateway's HTTP port.")
    ] = DOCKER.http_port
    https_port: Annotated[
        int, typer.Option("--https-port", metavar="N", min=1, max=65535, help="The gateway's HTTPS port.")
    ] = DOCKER.https_port
    control_state: Annotated[
        Path | None,
        parsers.directory_option(
            "--control-state",
            readable=False,
            help="The state directory of a control plane on this machine. Without --ca-hash or --trust-bundle, the "
            "agent joins that one and needs no token.",
        ),
    ] = None
    adapters: Annotated[
        Path | None,
        parsers.directory_option(
            "--adapters", help="The directory with Python filters, which all sidecars and the gateway can read."
        ),
    ] = None

    def settings(self, access: ControlAccess) -> DockerSettings | None:
        """The settings of these flags; None without ``--docker``."""
        if not self.docker:
            if self != DockerFlags():
                raise typer.BadParameter("the options for containers need --docker", param_hint="--docker")
            return None
        if not access.url:
            raise typer.BadParameter("this needs --control URL", param_hint="--docker")
        for flag, address in (("--advertise", self.advertise), ("--tunnel-address", self.tunnel_address)):
            if address and not is_ip_literal(address):
                raise typer.BadParameter("expected an IP address, such as 10.0.0.5", param_hint=flag)
            if address and self.tunnel:
                raise typer.BadParameter("a machine with --tunnel accepts no connections: remove one", param_hint=flag)
        if self.tunnel_address and is_wildcard_host(self.tunnel_address):
            raise typer.BadParameter("expected one address of this machine", param_hint="--tunnel-address")
        return DockerSettings(
            socket=self.docker_socket,
            image=self.proxy_image,
            advertise=self.advertise,
            tunnel_machine=os.uname().nodename if self.tunnel else "",
            tunnel_address=self.tunnel_address,
            http_port=self.http_port,
            https_port=self.https_port,
            local_control=None if access.ca_hash or access.trust_bundle else self.control_state,
            adapters=None if self.adapters is None else self.adapters.absolute(),
        )


@expand_flag_groups
def agent(
    *,
    join: JoinFlags,
    local: LocalFlags,
    containers: DockerFlags,
    log_format: shared.LogFormatOption = "text",
    log_level: shared.LogLevelOption = "info",
) -> None:
    """Run the node agent. It serves the SPIFFE Workload API, with the identities that WorkloadIdentity resources define.

    With --docker, it also injects sidecars into labelled Docker containers.

    Example: meshd agent --control https://mesh:15012 --ca-hash sha256:... --token-file token
    """
    require_linux(
        "the node agent",
        "which identifies processes and captures container traffic; use sidecars, or run it in a container",
    )
    certificate = join.proof()
    access = shared.ControlFlags(join.control, join.token, join.token_file, join.trust_bundle, join.ca_hash).access()
    settings = AgentSettings(
        control=access,
        node=join.node,
        certificate=certificate,
        kubernetes_token=join.kubernetes_token,
        **shared.other_flags(local),
        logging=shared.logging_of(log_format, log_level),
    )
    if (docker := containers.settings(access)) is not None:
        from meshd.app.docker import agent as docker_agent

        docker_agent.run(settings, docker)
        return
    from meshd.app.agent.program import run

    if not access.url and (runtime := enter_project()) is not None:
        state = settings.state or runtime / "state" / "agent"
        settings = attrs.evolve(settings, control=load_part("up", "control_access")(runtime), state=state)
    run(settings)
