"""The settings of a proxy in the mesh of ``meshd up``, and the variables of its application."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

import attrs
import trio

from meshd.app.process import journal
from meshd.app.project import RUNTIME_VARIABLE
from meshd.app.proxy.command import mesh_variable, no_proxy_variables, port_variables
from meshd.app.settings import (
    AUTO_PORT,
    Application,
    ControlAccess,
    ListenAddress,
    ProxySettings,
    ServiceBind,
    SidecarSettings,
)
from meshd.control.discovery import LocalDescriptor
from meshd.errors import UNREACHABLE, StartError
from meshd.features.up import checkouts
from meshd.features.up.dotenv import Variables
from meshd.features.up.files import read_variables
from meshd.features.up.plan import COMMAND_SERVICE
from meshd.features.up.project import Project, fetch_project, read_project
from meshd.features.up.runner.ports import HOST, PortReservations, bind_problem_at
from meshd.features.up.runner.session import READY_TIMEOUT, wait_control_plane
from meshd.net.address import Address
from meshd.proxy.flags import Setting

S = TypeVar("S", bound=ProxySettings)

_FREE_PORT: Final = ListenAddress(Address(HOST, 0), explicit=True)
_OFF: Final = ListenAddress(None, explicit=True)


def with_project_defaults(settings: S, runtime: Path) -> S:
    """The settings for the mesh with this runtime directory. It blocks until the control plane runs.

    Unless the user gives other addresses, nothing listens beyond loopback, and no two meshes need the same port.

    Raises:
        StartError: the control plane does not start.
    """
    return with_mesh_defaults(settings, runtime, project_access(runtime))


def with_mesh_defaults(settings: S, runtime: Path, control: ControlAccess) -> S:
    """As ``with_project_defaults``, for a control plane that runs."""
    limits = (Setting(name, value) for name, value in read_project(runtime).limits.items())
    return attrs.evolve(
        settings,
        control=control,
        limits=(*limits, *settings.limits),
        state=settings.state or runtime / "state" / str(os.getpid()),
        admin=_replace_default(settings.admin, _FREE_PORT),
        health=_replace_default(settings.health, _OFF),
        stats=_replace_default(settings.stats, _OFF),
    )


def project_access(runtime: Path) -> ControlAccess:
    """The access to the control plane of a mesh. It blocks and raises as ``with_project_defaults``."""
    control = trio.run(_find_control_plane, runtime)
    return ControlAccess(control.url, control.secret, control.bundle)


def join_project(
    settings: SidecarSettings, command: Sequence[str], runtime: Path
) -> tuple[SidecarSettings, Application]:
    """The sidecar and the application of a ``meshd run``. Otherwise it is the same as ``with_project_defaults``."""
    settings, application = join_mesh(settings, command, runtime, project_access(runtime))
    service = settings.workload.service
    # `meshd up` has already printed the notes for its command.
    for note in expected_variables(fetch_project(runtime), service).notes if service != COMMAND_SERVICE else ():
        journal.report(f"meshd: {note}", journal.INFO)
    return settings, attrs.evolve(application, mesh=runtime)


def join_mesh(
    settings: SidecarSettings, command: Sequence[str], runtime: Path, control: ControlAccess
) -> tuple[SidecarSettings, Application]:
    """As ``join_project``, for a control plane that runs. The caller stops the sidecar when the mesh ends."""
    project = fetch_project(runtime)
    service = settings.workload.service
    own = {RUNTIME_VARIABLE: str(runtime)}
    if port := project.ports.get(service):
        # A line may listen at the variable with which the others call it.
        own["PORT"] = own[mesh_variable(service, "PORT")] = str(_unless_in_use(port))
    binds = {(bind.host, bind.port): bind for bind in settings.binds}
    urls = {}
    for called in project.ports:
        bind = ServiceBind(called, AUTO_PORT, Address(HOST, 0), mesh_variable(called, "URL"))
        urls[bind.variable] = binds.setdefault((called, AUTO_PORT), bind)
    inbound = settings.inbound
    if settings.upstream is not None:
        inbound = _replace_default(inbound, _FREE_PORT)
    settings = attrs.evolve(
        with_mesh_defaults(settings, runtime, control),
        binds=tuple(binds.values()),
        inbound=inbound,
        outbound=_replace_default(settings.outbound, _FREE_PORT),
    )
    application = Application(
        tuple(command),
        lambda bound: application_variables(project, service, {**bound, **port_variables(bound), **own}).values,
        urls,
        stops_with_interrupt=True,
        reserved_port=int(own.get("PORT", 0)),
        note_port=partial(checkouts.record_port, runtime=runtime, directory=project.directory, service=service),
    )
    return settings, application


def application_variables(project: Project, service: str, own: Mapping[str, str]) -> Variables:
    """The variables that a service gets beside those of the shell. ``own`` are those that only its sidecar knows.

    Raises:
        ConfigError: a ``.env`` file is unreadable.
    """
    variables = {mesh_variable(name, "PORT"): str(port) for name, port in project.ports.items()}
    variables |= {**own, "MESH_GATEWAY_PORT": str(project.gateway_port)}
    from_files = read_variables(project, {**os.environ, **variables}, for_tests=service == COMMAND_SERVICE)
    variables |= from_files.values
    # With the user's own proxy, too, the URLs of the services must not go there.
    variables |= no_proxy_variables({**os.environ, **variables})
    return Variables(variables, from_files.notes)


def expected_variables(project: Project, service: str) -> Variables:
    """As ``application_variables``, before the service's sidecar has chosen its ports."""
    own = {mesh_variable(name, "URL"): f"http://{HOST}" for name in project.ports}
    if port := project.ports.get(service):
        own["PORT"] = str(port)
    return application_variables(project, service, own)


def _unless_in_use(port: int) -> int:
    """A second instance of a service needs another port."""
    if not bind_problem_at(Address(HOST, port)):
        return port
    with closing(PortReservations()) as reservations:
        return reservations.take_port(port)


def _replace_default(address: ListenAddress, default: ListenAddress) -> ListenAddress:
    return address if address.explicit or address.fixed else default


async def _find_control_plane(runtime: Path) -> LocalDescriptor:
    with trio.move_on_after(READY_TIMEOUT):
        return await wait_control_plane(runtime)
    raise StartError("the control plane of `meshd up` does not run: start `meshd up` again", exit_code=UNREACHABLE)
