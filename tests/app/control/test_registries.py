"""``--registry consul://``: what the URL says, what Consul's own variables say, and what is refused."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import pytest

from meshd.app.control.registries import RegistryAgent, create_sources, parse, parse_consul, parse_nomad, read_service
from meshd.app.control.registries import parse as parse_registry
from meshd.app.control.settings import ControlSettings, RegistryUrl
from meshd.errors import ConfigError, StartError
from tests.support.builders.configurations import KUBECONFIG
from tests.support.builders.pki import make_ca
from tests.support.fakes.process import memory_dependencies

DEPS = memory_dependencies()
consul = partial(RegistryAgent, "Consul")


def cluster(directory: Path, name: str) -> str:
    path = directory / name
    config = KUBECONFIG.replace("10.0.0.1", name).replace(", certificate-authority: ca.pem", "")
    path.write_text(config.replace("tokenFile: /run/token", "token: t"))
    return f"kubernetes://{path}"


def test_a_registry_is_a_url() -> None:
    assert parse("kubernetes://") == RegistryUrl("kubernetes")
    assert str(parse("kubernetes:///etc/kubeconfig")) == "kubernetes:///etc/kubeconfig"
    for text in ("kubernetes", "eureka://host", "/etc/kubeconfig", ""):
        with pytest.raises(ConfigError, match=r"is not a registry: expected a URL that begins with .*kubernetes://"):
            parse(text)


def test_every_cluster_is_one_source(tmp_path: Path) -> None:
    first, second = cluster(tmp_path, "first"), cluster(tmp_path, "second")
    registries = tuple(map(parse, (first, second, first)))
    settings = ControlSettings(store=tmp_path, registries=registries)
    assert [source.name for source in create_sources(settings, DEPS)] == [first, second]
    store = Path(first.replace("//", "/", 1))
    assert [source.name for source in create_sources(ControlSettings(store=store, registries=registries), DEPS)] == [
        second
    ], "the store has its services already"


def test_one_that_cannot_be_asked_is_named(tmp_path: Path) -> None:
    at = parse(f"kubernetes://{tmp_path}/none")
    with pytest.raises(StartError, match=r"--registry kubernetes://.*/none: .* cannot be read: No such file"):
        create_sources(ControlSettings(store=tmp_path, registries=(at,)), DEPS)


@pytest.mark.parametrize(
    ("place", "environ", "expected"),
    [
        ("", {}, consul("http://127.0.0.1:8500")),
        ("", {"CONSUL_HTTP_ADDR": "10.0.0.1:80"}, consul("http://10.0.0.1:80")),
        ("", {"CONSUL_HTTP_ADDR": "https://consul"}, consul("https://consul:8501")),
        ("consul", {"CONSUL_HTTP_ADDR": "10.0.0.1:80"}, consul("http://consul:8500")),
        ("[::1]/", {}, consul("http://[::1]:8500")),
        ("consul?dc=east", {"CONSUL_HTTP_SSL": "true"}, consul("https://consul:8501", datacenter="east")),
        ("consul?tls=1&ca-file=a", {"CONSUL_CACERT": "b"}, consul("https://consul:8501", ca_file="a")),
        ("consul", {"CONSUL_HTTP_TOKEN": "t"}, consul("http://consul:8500", token="t")),
        ("consul?token-file=a", {"CONSUL_HTTP_TOKEN": "t"}, consul("http://consul:8500", token_file="a")),
    ],
)
def test_where_it_is(place: str, environ: dict[str, str], expected: RegistryAgent) -> None:
    assert parse_consul(place, environ) == expected


@pytest.mark.parametrize(
    ("place", "message"),
    [
        (
            "consul?datacenter=a",
            "there is no setting 'datacenter': expected token-file, ca-file, cert-file, key-file, tls, dc",
        ),
        ("consul?token=secret", "give a token with CONSUL_HTTP_TOKEN or token-file"),
        ("consul?dc=a&dc=b", "'dc' is set twice; for several datacenters, repeat --registry"),
        ("unix:///run/consul.sock", "is not supported: expected the HOST:PORT"),
        ("me:secret@consul", "without a user or a path"),
        ("consul/v1", "without a user or a path"),
        ("consul:http", "is not HOST:PORT"),
    ],
)
def test_what_is_refused(place: str, message: str) -> None:
    with pytest.raises(ConfigError, match=message) as caught:
        parse_consul(place, {})
    assert "secret" not in str(caught.value)


def test_files_are_read_again(tmp_path: Path) -> None:
    token = tmp_path / "token"
    token.write_text("one\n")
    agent = consul("http://consul:8500", token_file=str(token))
    assert read_service(agent).headers == (("x-consul-token", "one"),)
    token.write_text("two\n")
    assert read_service(agent).headers == (("x-consul-token", "two"),)
    # The program that renews it may have only begun to write it.
    token.write_text("\n")
    with pytest.raises(ConfigError, match=r"the token file .* is empty"):
        read_service(agent)


def test_a_certificate_has_two_files(tmp_path: Path) -> None:
    issued = make_ca().issue(dns=("meshd",))
    (tmp_path / "cert").write_text(issued.chain_pem)
    (tmp_path / "key").write_text(issued.key_pem)
    agent = consul("https://consul:8501", cert_file=str(tmp_path / "cert"), key_file=str(tmp_path / "key"))
    assert read_service(agent).trust.credential is not None
    with pytest.raises(ConfigError, match="needs both"):
        read_service(consul("https://consul:8501", cert_file="cert"))


def test_a_registry_that_cannot_be_asked_is_named(tmp_path: Path) -> None:
    def start(url: str) -> None:
        create_sources(ControlSettings(store=tmp_path, registries=(parse_registry(url),)), DEPS)

    with pytest.raises(StartError, match=r"--registry consul://a\?token-file=.*none cannot be read: No such file"):
        start(f"consul://a?token-file={tmp_path}/none")
    with pytest.raises(StartError, match=r"--registry consul://a\?dc: 'dc' needs a value"):
        start("consul://a?dc")


def test_the_address_and_token_of_nomad() -> None:
    assert parse_nomad("", {}) == RegistryAgent("Nomad", "http://127.0.0.1:4646")
    assert parse_nomad("servers?tls=true&namespace=shop&region=eu", {}) == RegistryAgent(
        "Nomad", "https://servers:4646", namespace="shop", region="eu"
    )
    environ = {"NOMAD_ADDR": "https://10.0.0.1:4747", "NOMAD_TOKEN": "secret", "NOMAD_NAMESPACE": "of-the-own-job"}
    agent = parse_nomad("", environ)
    assert agent == RegistryAgent("Nomad", "https://10.0.0.1:4747", token="secret")
    assert read_service(agent).headers == (("x-nomad-token", "secret"),)
    with pytest.raises(ConfigError, match="give a token with NOMAD_TOKEN or token-file"):
        parse_nomad("?token=secret", {})
