"""The flags of `meshd gateway --publish`."""

from __future__ import annotations

from pathlib import Path

import pytest
import typer

from meshd.app.settings import AcmeSettings
from meshd.cli.gateway import PublishFlags
from meshd.config.documents.publish import Rewrite, server_resources
from tests.support.builders.pki import make_ca


def test_a_rewrite_applies_to_its_site() -> None:
    flags = PublishFlags(
        ["a.test=:1", "a.test/api=:2"], strip_prefix=["a.test/api/"], host_header=["a.test/api=api:2", "localhost:1"]
    )
    assert [site.rewrite for site, _ in flags.sites(None)] == [Rewrite(False, "localhost:1"), Rewrite(True, "api:2")]


def test_each_host_gets_its_certificate(tmp_path: Path) -> None:
    paths = []
    for host in ("a.com", "*.b.com"):
        identity = make_ca().issue(dns=[host])
        paths.append(tmp_path / f"{len(paths)}.pem")
        paths[-1].write_text(identity.chain_pem + identity.key_pem)
    hosts = ("a.com", "x.b.com", "http://y.b.com", "c.com", "https://d.localhost")
    flags = PublishFlags([f"{host}=:1" for host in hosts], cert=paths)
    servers = server_resources(flags.sites(None))[0]["spec"]["servers"]
    assert [(each["hosts"], each["port"]["number"], each.get("tls", {}).get("privateKey")) for each in servers] == [
        (["c.com", "y.b.com"], 80, None),
        (["a.com", "d.localhost", "x.b.com"], 80, None),
        (["a.com"], 443, str(paths[0])),
        (["d.localhost"], 443, None),
        (["x.b.com"], 443, str(paths[1])),
    ]
    with pytest.raises(typer.BadParameter, match=r"c\.com"):
        PublishFlags(["c.com=:1"], cert=paths[:1]).sites(None)
    with pytest.raises(typer.BadParameter, match=r"www\.a\.com"):
        PublishFlags(["a.com=:1"], redirect_www=True, cert=paths[:1]).sites(None)


def test_with_acme_a_local_name_has_https_too() -> None:
    ((site, _),) = PublishFlags(["shop.localhost=:1"]).sites(AcmeSettings("a@example.com"))
    assert site.https


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        (PublishFlags(cert=[Path("a")]), "needs --publish"),
        (PublishFlags(["a.test=:1"], key=[Path("a")]), "one --key for each --cert"),
        (PublishFlags(["a.test=:1"], strip_prefix=["a.test"]), "no path"),
        (PublishFlags(["a.test/a=:1"], strip_prefix=["/a"]), "write one of a.test/a"),
        (PublishFlags(["a.test=:1"], host_header=["a\r\nb: c"]), "Host header"),
        (PublishFlags(["https://a.com=:1"]), "--acme EMAIL, or a --cert"),
        (PublishFlags(["https://*.localhost=:1"]), "clients accept no certificate"),
        (PublishFlags(["https://127.0.0.1=:1"]), "publish localhost"),
    ],
)
def test_invalid_flags(flags: PublishFlags, message: str) -> None:
    with pytest.raises(typer.BadParameter, match=message):
        flags.sites(None)


def test_only_a_server_without_a_host_may_be_at_both_loopback_addresses() -> None:
    servers = (":1", "2", "http://:3/", "127.0.0.1:4", "[::1]:5", "api:6")
    assert PublishFlags([f"a.test={server}" for server in servers]).loopback_ports() == {1, 2, 3}
