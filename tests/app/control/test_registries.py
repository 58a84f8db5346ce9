"""``--registry consul://``: what the URL says, what Consul's own variables say, and what is refused."""

from __future__ import annotations

from pathlib import Path

import pytest

from meshd.app.control.registries import ConsulAt, NomadAt, parse_consul, parse_nomad, read_service, sources_of
from meshd.app.control.registries import parse as parse_registry
from meshd.app.control.settings import ControlSettings
from meshd.errors import ConfigError, StartError
from tests.app.control.test_registries_registries import WORLD
from tests.certs.pki import make_ca


@pytest.mark.parametrize(
    ("place", "environ", "expected"),
    [
        ("", {}, ConsulAt("http://127.0.0.1:8500")),
        ("", {"CONSUL_HTTP_ADDR": "10.0.0.1:80"}, ConsulAt("http://10.0.0.1:80")),
        ("", {"CONSUL_HTTP_ADDR": "https://consul"}, ConsulAt("https://consul:8501")),
        ("consul", {"CONSUL_HTTP_ADDR": "10.0.0.1:80"}, ConsulAt("http://consul:8500")),
        ("[::1]/", {}, ConsulAt("http://[::1]:8500")),
        ("consul?dc=east", {"CONSUL_HTTP_SSL": "true"}, ConsulAt("https://consul:8501", "east")),
        ("consul?tls=1&ca-file=a", {"CONSUL_CACERT": "b"}, ConsulAt("https://consul:8501", ca_file="a")),
        ("consul", {"CONSUL_HTTP_TOKEN": "t"}, ConsulAt("http://consul:8500", token="t")),
        ("consul?token-file=a", {"CONSUL_HTTP_TOKEN": "t"}, ConsulAt("http://consul:8500", token_file="a")),
    ],
)
def test_where_it_is(place: str, environ: dict[str, str], expected: ConsulAt) -> None:
    assert parse_consul(place, environ) == expected


@pytest.mark.parametrize(
    ("place", "message"),
    [
        (
            "consul?datacenter=a",
            "there is no setting 'datacenter': expected token-file, ca-file, cert-file, key-file, tls, dc",
        ),
        ("consul?token=secret", "give a token with CONSUL_HTTP_TOKEN or token-file"),
        ("consul?dc=a&dc=b", "'dc' is there twice; for several datacenters, give --registry several times"),
        ("unix:///run/consul.sock", "is not supported: expected HOST:PORT"),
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
    agent = ConsulAt("http://consul:8500", token_file=str(token))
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
    agent = ConsulAt("https://consul:8501", cert_file=str(tmp_path / "cert"), key_file=str(tmp_path / "key"))
    assert read_service(agent).trust.credential is not None
    with pytest.raises(ConfigError, match="needs both"):
        read_service(ConsulAt("https://consul:8501", cert_file="cert"))


def test_a_registry_that_cannot_be_asked_is_named(tmp_path: Path) -> None:
    def start(url: str) -> None:
        sources_of(ControlSettings(store=tmp_path, registries=(parse_registry(url),)), WORLD)

    with pytest.raises(StartError, match=r"--registry consul://a\?token-file=.*none cannot be read: No such file"):
        start(f"consul://a?token-file={tmp_path}/none")
    with pytest.raises(StartError, match=r"--registry consul://a\?dc: 'dc' needs a value"):
        start("consul://a?dc")


def test_the_address_and_token_of_nomad() -> None:
    assert parse_nomad("", {}) == NomadAt("http://127.0.0.1:4646")
    assert parse_nomad("servers?tls=true&namespace=shop&region=eu", {}) == NomadAt("https://servers:4646", "shop", "eu")
    environ = {"NOMAD_ADDR": "https://10.0.0.1:4747", "NOMAD_TOKEN": "secret", "NOMAD_NAMESPACE": "of-the-own-job"}
    agent = parse_nomad("", environ)
    assert agent == NomadAt("https://10.0.0.1:4747", token="secret")
    assert read_service(agent).headers == (("x-nomad-token", "secret"),)
    with pytest.raises(ConfigError, match="give a token with NOMAD_TOKEN or token-file"):
        parse_nomad("?token=secret", {})
