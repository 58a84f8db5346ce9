"""``--registry URL``: reads services from Consul, Nomad or Kubernetes.

Missing parts of the URL come from the environment variables of the registry's own command line.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, ClassVar, Final, TypeVar
from urllib.parse import parse_qsl, urlsplit

import attrs

from meshd.app.control.settings import ControlSettings, RegistryAt
from meshd.app.pem import read_pem
from meshd.app.process.runtime import ProcessDependencies
from meshd.certs.tls.contexts import Credential
from meshd.config.documents.source import Source
from meshd.errors import ConfigError, StartError
from meshd.net.clients import ClientContext as OutsideWorld
from meshd.net.clients import Limits, Service, Trust

# ``--registry URL``: additional sources of services. Each scheme has a line in a table.

if TYPE_CHECKING:
    from meshd.app.process.runtime import ProcessDependencies
    from meshd.config.documents.source import Source

    Maker = Callable[[RegistryAt, ControlSettings, ProcessDependencies], Source | None]
    """Creates the source of a registry.

    Its name is the URL. None when another source already has these services.

    It raises a ``StartError`` with the name of the flag when the description is not valid.
    """


def _kubernetes(at: RegistryAt, settings: ControlSettings, world: ProcessDependencies) -> Source | None:
    from meshd.app.control.kubernetes.store import registry_of

    return registry_of(at, settings, world)


def _consul(at: RegistryAt, _settings: ControlSettings, world: ProcessDependencies) -> Source:
    from meshd.control.sources.consul import ConsulSource

    agent = _checked(at, parse_consul)
    return ConsulSource(str(at), partial(read_service, agent), _client_context(world), agent.datacenter)


def _nomad(at: RegistryAt, _settings: ControlSettings, world: ProcessDependencies) -> Source:
    from meshd.control.sources.nomad import NomadSource

    agent = _checked(at, parse_nomad)
    return NomadSource(str(at), partial(read_service, agent), _client_context(world), agent.namespace, agent.region)


MAKERS: Final[Mapping[str, Maker]] = {"kubernetes": _kubernetes, "consul": _consul, "nomad": _nomad}


def parse(text: str) -> RegistryAt:
    """Parse ``SCHEME://PLACE``.

    Raises:
        ConfigError: there is no such registry.
    """
    scheme, found, place = text.partition("://")
    if not found or scheme not in MAKERS:
        known = ", ".join(f"{each}://" for each in MAKERS)
        raise ConfigError(f"{text!r:.200} is not a registry: expected a URL that begins with {known}")
    return RegistryAt(scheme, place)


def sources_of(settings: ControlSettings, world: ProcessDependencies) -> tuple[Source, ...]:
    """The sources of all registries of the settings, without duplicates.

    Raises:
        StartError: the description of one is not valid.
    """
    made = (MAKERS[at.scheme](at, settings, world) for at in dict.fromkeys(settings.registries))
    return tuple(source for source in made if source is not None)


# ``--registry consul://`` and ``nomad://``: the address of an agent, and the credential for it.

TRUE: Final = frozenset({"1", "t", "true"})
"""Go's spellings of booleans, in lower case."""
CONSUL_VARIABLES: Final[Mapping[str, str]] = {
    "token-file": "CONSUL_HTTP_TOKEN_FILE",
    "ca-file": "CONSUL_CACERT",
    "cert-file": "CONSUL_CLIENT_CERT",
    "key-file": "CONSUL_CLIENT_KEY",
    "tls": "CONSUL_HTTP_SSL",
    "dc": "",
}
"""The options after the ``?`` of the URL, and the environment variable for each."""
NOMAD_VARIABLES: Final[Mapping[str, str]] = {
    "token-file": "",
    "ca-file": "NOMAD_CACERT",
    "cert-file": "NOMAD_CLIENT_CERT",
    "key-file": "NOMAD_CLIENT_KEY",
    "tls": "",
    # Nomad sets NOMAD_NAMESPACE and NOMAD_REGION for each task, so they would describe the control plane's own job.
    "namespace": "",
    "region": "",
}


@attrs.frozen
class ConsulAt:
    """A Consul agent, and the credential for it."""

    product: ClassVar[str] = "Consul"
    url: str
    datacenter: str = ""
    token: str = attrs.field(default="", repr=False)
    token_file: str = ""
    ca_file: str = ""
    cert_file: str = ""
    key_file: str = ""


@attrs.frozen
class NomadAt:
    """A Nomad agent, and the credential for it."""

    product: ClassVar[str] = "Nomad"
    url: str
    namespace: str = ""
    region: str = ""
    token: str = attrs.field(default="", repr=False)
    token_file: str = ""
    ca_file: str = ""
    cert_file: str = ""
    key_file: str = ""


AgentAt = ConsulAt | NomadAt
A = TypeVar("A", ConsulAt, NomadAt)


def _checked(at: RegistryAt, parse_agent: Callable[[str, Mapping[str, str]], A]) -> A:
    """The agent of a registry, or a ``StartError`` if its description is not valid."""
    try:
        agent = parse_agent(at.place, os.environ)
        read_service(agent)
    except ConfigError as error:
        raise StartError(f"--registry {at}: {error}") from error
    return agent


def _client_context(world: ProcessDependencies) -> OutsideWorld:
    return OutsideWorld(world.network, world.resolver, world.timers, world.rng, world.wall_clock)


def parse_consul(place: str, environ: Mapping[str, str]) -> ConsulAt:
    """Parse ``[HOST[:PORT]][?dc=DATACENTER&...]``.

    Raises:
        ConfigError: it is not valid; the message has the valid options.
    """
    address, said = _options(place, environ, CONSUL_VARIABLES, "CONSUL_HTTP_TOKEN")
    url = _url(address or environ.get("CONSUL_HTTP_ADDR", ""), said["tls"], ports=(8500, 8501))
    return ConsulAt(url, said["dc"], *_credential(said))


def parse_nomad(place: str, environ: Mapping[str, str]) -> NomadAt:
    """Parse ``[HOST[:PORT]][?namespace=NAMESPACE&...]``. Raises as ``parse_consul``."""
    address, said = _options(place, environ, NOMAD_VARIABLES, "NOMAD_TOKEN")
    url = _url(address or environ.get("NOMAD_ADDR", ""), said["tls"], ports=(4646, 4646))
    return NomadAt(url, said["namespace"], said["region"], *_credential(said))


def _credential(said: Mapping[str, str]) -> tuple[str, str, str, str, str]:
    return said["token"], said["token-file"], said["ca-file"], said["cert-file"], said["key-file"]


def _options(
    place: str, environ: Mapping[str, str], variables: Mapping[str, str], token_variable: str
) -> tuple[str, dict[str, str]]:
    """The address, and the value of each option and of ``token``."""
    address, _, query = place.partition("?")
    given: dict[str, str] = {}
    for name, value in parse_qsl(query, keep_blank_values=True):
        if name not in variables:
            hint = f"; give a token with {token_variable} or token-file" if name == "token" else ""
            raise ConfigError(f"there is no setting {name!r:.80}: expected {', '.join(variables)}{hint}")
        if not value:
            raise ConfigError(f"{name!r} needs a value")
        if name in given:
            several = "datacenters" if name == "dc" else "values"
            raise ConfigError(f"{name!r} is there twice; for several {several}, give --registry several times")
        given[name] = value
    said = {name: given.get(name) or environ.get(variable, "") for name, variable in variables.items()}
    # A file in the URL is for this agent only. The variable is for all agents.
    return address.rstrip("/"), said | {"token": "" if "token-file" in given else environ.get(token_variable, "")}


def _url(address: str, tls: str, *, ports: tuple[int, int]) -> str:
    """The URL of an agent. ``ports``: the default ones for HTTP and HTTPS."""
    scheme, separated, rest = (address.rstrip("/") or f"127.0.0.1:{ports[0]}").rpartition("://")
    if separated and scheme not in {"http", "https"}:
        raise ConfigError(f"{address!r:.200} is not supported: expected HOST:PORT, of HTTP or HTTPS")
    secure = scheme == "https" or tls.lower() in TRUE
    has_port, parts = _has_port(rest), urlsplit(f"//{rest}")
    if parts.username is not None or parts.path:
        raise ConfigError("expected HOST:PORT, without a user or a path")
    return f"{'https' if secure else 'http'}://{rest}{'' if has_port else f':{ports[secure]}'}"


def _has_port(address: str) -> bool:
    try:
        return urlsplit(f"//{address}").port is not None
    except ValueError as error:
        raise ConfigError(f"{address!r:.200} is not HOST:PORT: {error}") from error


def read_service(agent: AgentAt) -> Service:
    """The client for the agent, with the current content of the files, because tokens and certificates are renewed.

    Raises:
        ConfigError: a file cannot be read.
    """
    if bool(agent.cert_file) != bool(agent.key_file):
        raise ConfigError("a client certificate needs both cert-file and key-file")
    try:
        token = agent.token or (Path(agent.token_file).read_text("utf-8").strip() if agent.token_file else "")
        credential = Credential(read_pem(agent.cert_file), read_pem(agent.key_file)) if agent.cert_file else None
    except OSError as error:
        raise ConfigError(f"{error.filename} cannot be read: {error.strerror}") from error
    except UnicodeDecodeError as error:
        raise ConfigError(f"{agent.token_file} is not a text file") from error
    if agent.token_file and not token:
        # Without a token, the agent would respond as if most services did not exist.
        raise ConfigError(f"the token file {agent.token_file} is empty")
    return Service(
        f"{agent.product} at {agent.url}",
        agent.url,
        headers=((f"x-{agent.product.lower()}-token", token),) if token else (),
        trust=Trust(Path(agent.ca_file) if agent.ca_file else None, credential=credential),
        limits=Limits(total=60.0),
    )
