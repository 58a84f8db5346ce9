"""``--registry URL``: reads services from Consul, Nomad or Kubernetes.

Missing parts of the URL come from the environment variables of the registry's own command line.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Final
from urllib.parse import parse_qsl, urlsplit

import attrs

from meshd.app.control.settings import ControlSettings, RegistryUrl
from meshd.app.pem import read_pem
from meshd.app.process.runtime import ProcessDependencies
from meshd.certs.tls.clients import client_context
from meshd.certs.tls.contexts import Credential
from meshd.config.documents.source import Source
from meshd.control.sources.consul import ConsulSource
from meshd.control.sources.kubernetes.details import ClusterDetails
from meshd.control.sources.nomad import NomadSource
from meshd.control.state.files import source_file
from meshd.disk import bounded
from meshd.errors import ConfigError, StartError
from meshd.net.clients.service import Limits, Service, Trust

SCHEMES: Final = ("kubernetes", "consul", "nomad")
TRUE: Final = frozenset({"1", "t", "true"})
"""Go's spellings of true, in lower case."""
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


def _create_source(
    url: RegistryUrl, settings: ControlSettings, deps: ProcessDependencies, details: ClusterDetails | None
) -> Source | None:
    """Return None if another source already has these services."""
    if url.scheme == "kubernetes":
        from meshd.app.control.kubernetes.store import create_registry_source

        return create_registry_source(url, settings, deps, details)
    agent = _parse_agent(url)
    service, context = partial(read_service, agent), client_context(deps)
    # The address may come from the environment. Another address is another registry, which has lost nothing.
    file = source_file(settings.state_directory / "registries", f"{url} {agent.url}")
    if url.scheme == "consul":
        return ConsulSource(str(url), service, context, agent.datacenter, file=file)
    return NomadSource(str(url), service, context, agent.namespace, agent.region, file=file)


def parse(text: str) -> RegistryUrl:
    """Parse ``SCHEME://PLACE``.

    Raises:
        ConfigError: there is no such registry.
    """
    scheme, separator, place = text.partition("://")
    if not separator or scheme not in SCHEMES:
        schemes = ", ".join(f"{each}://" for each in SCHEMES)
        raise ConfigError(f"{text!r:.200} is not a registry: expected a URL that begins with {schemes}")
    return RegistryUrl(scheme, place)


def create_sources(
    settings: ControlSettings, deps: ProcessDependencies, details: ClusterDetails | None = None
) -> tuple[Source, ...]:
    """The sources of all registries of the settings, without duplicates.

    Raises:
        StartError: the description of one is not valid.
    """
    sources = (_create_source(url, settings, deps, details) for url in dict.fromkeys(settings.registries))
    return tuple(source for source in sources if source is not None)


@attrs.frozen
class RegistryAgent:
    """An agent of Consul or Nomad, and the credential for it."""

    product: str
    url: str
    token: str = attrs.field(default="", repr=False)
    token_file: str = ""
    ca_file: str = ""
    cert_file: str = ""
    key_file: str = ""
    datacenter: str = ""
    namespace: str = ""
    region: str = ""


def _parse_agent(url: RegistryUrl) -> RegistryAgent:
    """The agent of a registry, or a ``StartError`` if its description is not valid."""
    parse_agent = parse_consul if url.scheme == "consul" else parse_nomad
    try:
        agent = parse_agent(url.place, os.environ)
        read_service(agent)
    except ConfigError as error:
        raise StartError(f"--registry {url}: {error}") from error
    return agent


def parse_consul(place: str, environ: Mapping[str, str]) -> RegistryAgent:
    """Parse ``[HOST[:PORT]][?dc=DATACENTER&...]``.

    Raises:
        ConfigError: it is not valid; the message has the valid options.
    """
    address, options = _parse_options(place, environ, CONSUL_VARIABLES, "CONSUL_HTTP_TOKEN")
    url = _agent_url(address or environ.get("CONSUL_HTTP_ADDR", ""), options["tls"], ports=(8500, 8501))
    return _create_agent("Consul", url, options, datacenter=options["dc"])


def parse_nomad(place: str, environ: Mapping[str, str]) -> RegistryAgent:
    """Parse ``[HOST[:PORT]][?namespace=NAMESPACE&...]``. Raises as ``parse_consul``."""
    address, options = _parse_options(place, environ, NOMAD_VARIABLES, "NOMAD_TOKEN")
    url = _agent_url(address or environ.get("NOMAD_ADDR", ""), options["tls"], ports=(4646, 4646))
    return _create_agent("Nomad", url, options, namespace=options["namespace"], region=options["region"])


def _create_agent(product: str, url: str, options: Mapping[str, str], **scope: str) -> RegistryAgent:
    files = {f"{name}_file": options[f"{name}-file"] for name in ("token", "ca", "cert", "key")}
    return RegistryAgent(product, url, options["token"], **files, **scope)


def _parse_options(
    place: str, environ: Mapping[str, str], variables: Mapping[str, str], token_variable: str
) -> tuple[str, dict[str, str]]:
    """The address, and the value of each option and of ``token``."""
    address, _, query = place.partition("?")
    values: dict[str, str] = {}
    for name, value in parse_qsl(query, keep_blank_values=True):
        if name not in variables:
            hint = f"; give a token with {token_variable} or token-file" if name == "token" else ""
            raise ConfigError(f"there is no setting {name!r:.80}: expected {', '.join(variables)}{hint}")
        if not value:
            raise ConfigError(f"{name!r} needs a value")
        if name in values:
            several = "datacenters" if name == "dc" else "values"
            raise ConfigError(f"{name!r} is set twice; for several {several}, repeat --registry")
        values[name] = value
    options = {name: values.get(name) or environ.get(variable, "") for name, variable in variables.items()}
    # A file in the URL is for this agent only. The variable is for all agents.
    return address.rstrip("/"), options | {"token": "" if "token-file" in values else environ.get(token_variable, "")}


def _agent_url(address: str, tls: str, *, ports: tuple[int, int]) -> str:
    """The URL of an agent. ``ports``: the default ones for HTTP and HTTPS."""
    scheme, separated, authority = (address.rstrip("/") or f"127.0.0.1:{ports[0]}").rpartition("://")
    if separated and scheme not in {"http", "https"}:
        raise ConfigError(f"{address!r:.200} is not supported: expected the HOST:PORT of an HTTP or HTTPS server")
    secure = scheme == "https" or tls.lower() in TRUE
    has_port, parts = _has_port(authority), urlsplit(f"//{authority}")
    if parts.username is not None or parts.path:
        raise ConfigError("expected HOST:PORT, without a user or a path")
    return f"{'https' if secure else 'http'}://{authority}{'' if has_port else f':{ports[secure]}'}"


def _has_port(address: str) -> bool:
    try:
        return urlsplit(f"//{address}").port is not None
    except ValueError as error:
        raise ConfigError(f"{address!r:.200} is not HOST:PORT: {error}") from error


def read_service(agent: RegistryAgent) -> Service:
    """The client for the agent, with the current content of the files, because tokens and certificates are renewed.

    Raises:
        ConfigError: a file cannot be read.
    """
    if bool(agent.cert_file) != bool(agent.key_file):
        raise ConfigError("a client certificate needs both cert-file and key-file")
    try:
        token = agent.token or (bounded.read_setting(agent.token_file).decode().strip() if agent.token_file else "")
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
