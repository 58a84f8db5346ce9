"""``meshd agent``: the node agent, which gives the programs of a machine their identities over a Unix socket."""

from __future__ import annotations

import logging
import os
from functools import partial
from pathlib import Path

import attrs
import trio

from meshd.agent.enrolment import GetToken
from meshd.agent.node import NodeAgent, attestation_token_getter
from meshd.agent.node_svids import NodeFile
from meshd.agent.settings import AgentConfig, AgentDependencies
from meshd.app.pem import read_pem
from meshd.app.process import runtime
from meshd.app.process.runtime import ProcessDependencies, listen
from meshd.app.process.systemd import Service
from meshd.app.proxy import discovery
from meshd.app.proxy.identity import has_valid_identity
from meshd.app.proxy.sources.late_join import NO_CONTROL_PLANE, SEARCH_INTERVAL
from meshd.app.settings import AgentSettings, ControlAccess, MachineCertificate
from meshd.app.state import agent_socket, read_control, remember_control, state_home
from meshd.certs.workload_api.server import AcceptedConnection, ServerLimits, WorkloadApiServer, open_socket
from meshd.control.discovery import runtime_directory
from meshd.disk.files import ensure_directory
from meshd.errors import ConfigError, IdentityError, StartError, describe_os_error
from meshd.net.network import SocketListener, SocketNetwork
from meshd.net.owners import run_job
from meshd.protocol.messages.node import JoinRequest

logger = logging.getLogger(__name__)

KEYS_FILE = "keys.json"
"""The name of a file in the state directory."""
LOCAL_SECRET_PREFIX = "local."  # noqa: S105 - not a secret
"""The first characters of the credential of this user's own control plane on this machine."""


@attrs.define(eq=False)
class AgentProgram:
    """The node agent, as a ``Program``."""

    settings: AgentSettings
    get_token: GetToken | None = None
    """Replaces the proof of the settings."""
    agent: NodeAgent | None = attrs.field(default=None, init=False)
    """It exists as soon as there is a control plane."""
    _running: trio.CancelScope = attrs.field(factory=trio.CancelScope, init=False)

    async def run(self, deps: ProcessDependencies) -> None:
        settings = self.settings
        state = settings.state or state_home(os.environ) / "agent"
        access = await self._find_control(state, deps)
        agent = self.agent = self._create_agent(access, state, deps)
        # `meshd check` reads the address.
        remember_control(state, access)
        agent.load()
        path, listener = self._open_socket(deps)
        try:
            # An error of the agent is fatal. Errors of single clients do not end the socket's server.
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._run_agent, agent)
                limits = ServerLimits().within(deps.max_open_files)
                server = WorkloadApiServer(agent, deps.timers, deps.wall_clock, limits=limits)
                nursery.start_soon(server.serve, listener)
                if (admin := listen(deps, settings.admin, "admin")) is not None:
                    from meshd.app.agent.admin import admin_server

                    nursery.start_soon(admin_server(agent, server, deps.timers, deps.port_access).serve, admin)
                nursery.start_soon(run_job, _report_ready, agent, path, deps)
        finally:
            path.unlink(missing_ok=True)
            agent.close()

    async def _run_agent(self, agent: NodeAgent) -> None:
        with self._running:
            await agent.run()

    async def drain(self) -> None:
        """Unregister at the control planes. Programs keep their certificates, and connect again later."""
        self._running.cancel()
        if self.agent is not None:
            await self.agent.leave()

    def reload(self) -> None:
        """There is nothing to reload, because the agent receives all changes itself."""

    async def _find_control(self, state: Path, deps: ProcessDependencies) -> ControlAccess:
        """The control plane of the flags, or this user's own on this machine as soon as it runs."""
        logged = False
        while (access := discovery.find_control(self.settings.control, os.environ, deps.wall_clock)) is None:
            has_keys = self.settings.keep_keys and has_valid_identity(state, deps.wall_clock())
            if has_keys and (last := read_control(state)) is not None:
                # Programs get the stored certificates until that control plane returns.
                return last
            if not logged:
                logger.warning("waiting: %s", NO_CONTROL_PLANE)
            logged = True
            await trio.sleep(SEARCH_INTERVAL)
        return access

    def _open_socket(self, deps: ProcessDependencies) -> tuple[Path, SocketListener[AcceptedConnection]]:
        directory = runtime_directory(os.environ)
        path = self.settings.socket or agent_socket(directory, os.environ, os.geteuid())
        assert isinstance(deps.network, SocketNetwork), "the kernel identifies the programs that connect"
        try:
            if path.parent == directory:
                # A control plane of this user stores its credential here.
                ensure_directory(directory)
            elif not path.parent.exists():
                path.parent.mkdir(parents=True)
                path.parent.chmod(0o755)
            return path.absolute(), open_socket(deps.network, path)
        except OSError as error:
            hint = "; use a directory that this user can write to" if isinstance(error, PermissionError) else ""
            raise StartError(f"--socket {path}: {describe_os_error(error)}{hint}") from error
        except ConfigError as error:
            raise StartError(f"--socket {error}") from error

    def _create_agent(self, access: ControlAccess, state: Path, deps: ProcessDependencies) -> NodeAgent:
        settings = self.settings
        control, *others = access.addresses
        config = AgentConfig(
            control=control,
            others=tuple(others),
            node=settings.node,
            token="" if access.token.startswith(LOCAL_SECRET_PREFIX) else access.token,
            token_file=None if access.token.startswith(LOCAL_SECRET_PREFIX) else access.token_file,
            trust_bundle=access.trust_bundle,
            ca_hash=access.ca_hash,
            state_dir=state,
        )
        keys = deps.key_maker
        if keys is None:
            # A machine has only one agent, and it creates many keys. So it starts no child process for them.
            from meshd.certs.x509.crypto import LocalKeyMaker

            keys = LocalKeyMaker()
        agent_deps = AgentDependencies(
            deps.network,
            deps.resolver,
            deps.rng,
            keys,
            deps.wall_clock,
            deps.resources,
            proxy_dialer=deps.proxy_dialer(),
        )
        file = NodeFile(state / KEYS_FILE)
        proof = self.get_token or self._proof(access, deps)
        try:
            if not settings.keep_keys:
                # An earlier run may have stored the keys.
                file.remove()
            return NodeAgent(config, agent_deps, proof, file=file if settings.keep_keys else None)
        except (ConfigError, OSError) as error:
            raise StartError(f"--state {error}") from error

    def _proof(self, access: ControlAccess, deps: ProcessDependencies) -> GetToken | None:
        """The proof of this machine's identity. None: use the join token, if there is one."""
        settings = self.settings
        if settings.certificate is not None:
            return attestation_token_getter(
                partial(_certificate_proof, settings.node, settings.certificate), challenged=True
            )
        if settings.kubernetes_token is not None:
            return attestation_token_getter(partial(_kubernetes_proof, settings.node, settings.kubernetes_token))
        if access.token.startswith(LOCAL_SECRET_PREFIX):
            node = settings.node or deps.hostname
            return attestation_token_getter(lambda _: JoinRequest(node), bearer=access.token)
        return None


async def _report_ready(agent: NodeAgent, path: Path, deps: ProcessDependencies) -> None:
    snapshot = agent.snapshot
    while agent.waiting_for():
        snapshot = await agent.wait_change(snapshot)
    logger.info("serving the Workload API at SPIFFE_ENDPOINT_SOCKET=unix://%s", path)
    deps.on_ready()


def _certificate_proof(node: str, files: MachineCertificate, challenge: str) -> JoinRequest:
    # Only this proof needs the library for keys.
    from meshd.certs.spiffe import x509pop

    chain = _read_credential(files.certificate, "--certificate")
    return JoinRequest(
        node,
        certificate=chain,
        challenge=challenge,
        signature=x509pop.sign_challenge(_read_credential(files.key, "--key"), challenge),
    )


def _kubernetes_proof(node: str, path: Path, _: str) -> JoinRequest:
    return JoinRequest(node, service_account_token=_read_credential(path, "--kubernetes-token").strip())


def _read_credential(path: Path, flag: str) -> str:
    try:
        return read_pem(path)
    except OSError as error:
        raise IdentityError(f"{flag} {path} cannot be read: {error.strerror}") from error


def run(settings: AgentSettings) -> None:
    """Run the agent until a signal stops it."""
    runtime.run(Service(AgentProgram(settings)), settings.logging)
