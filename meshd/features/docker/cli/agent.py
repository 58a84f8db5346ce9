"""``meshd agent``, with ``--docker``."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Annotated, NamedTuple

import typer

from meshd.app.settings import ControlAccess
from meshd.cli.agent import JoinFlags, LocalFlags, agent_settings, run_agent
from meshd.cli.options import parsers, shared
from meshd.cli.options.shared import expand_flag_groups
from meshd.features.docker.capture.settings import DockerSettings
from meshd.net.address import is_ip_literal, is_wildcard_host

DOCKER = DockerSettings()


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
    lists: Annotated[
        Path | None,
        parsers.directory_option(
            "--lists",
            help="The directory with the files of AccessLists and Passwords, for all sidecars and the gateway.",
        ),
    ] = None
    redis_logins: Annotated[
        Path | None,
        parsers.file_option(
            "--redis-logins",
            exists=True,
            dir_okay=False,
            help="The file with the passwords for Redis servers, for all sidecars and the gateway.",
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
            lists=None if self.lists is None else self.lists.absolute(),
            redis_logins=None if self.redis_logins is None else self.redis_logins.absolute(),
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
    settings = agent_settings(join, local, shared.logging_of(log_format, log_level))
    docker = containers.settings(settings.control)
    if docker is None:
        run_agent(settings)
        return
    from meshd.features.docker.programs.agent import run

    run(settings, docker)
