"""The flags for DNS-01."""

from __future__ import annotations

from pathlib import Path

import pytest
import typer

from meshd.app.acme_dns import read_credentials
from meshd.certs.acme.problems import AcmeError
from meshd.cli.options.acme import AcmeFlags
from meshd.config.model.mesh import Mesh
from meshd.masking import mask_data
from meshd.net.address import Address


def dns_settings(provider, **flags):
    return (
        AcmeFlags("a@example.com", acme_dns=provider, **{f"acme_dns_{k}": v for k, v in flags.items()}).settings().dns
    )


def test_the_providers():
    assert dns_settings("rfc2136://[::1]:5353/", credentials="x").provider == Address("::1", 5353)
    assert dns_settings("rfc2136://ns.example.com", credentials="x").provider == Address("ns.example.com", 0)
    assert dns_settings("command:/bin/sh").provider == Path("/bin/sh")
    settings = dns_settings("Cloudflare", credentials="a-token\r\n", domains="Example.com., *.example.org")
    assert (settings.provider, settings.domains) == ("cloudflare", ("example.com", "example.org"))
    assert read_credentials(settings, lambda: None) == "a-token"
    assert "a-token" not in repr(settings) + str(mask_data({"MESHD_CONTROL_ACME_DNS_CREDENTIALS": "a-token"}))


@pytest.mark.fast_sample(4)
@pytest.mark.parametrize(
    ("provider", "flags", "message"),
    [
        ("route53", {}, "command:PROGRAM for all others"),
        ("cloudflare:a-token", {}, "'cloudflare:...' is not"),
        ("rfc2136://key:secret@ns.example.com", {}, "'rfc2136:...' is not"),
        ("cloudflare", {}, "give one of"),
        ("cloudflare", {"credentials": "a", "secret": "a/b"}, "give one of"),
        ("cloudflare", {"secret": "dns"}, "NAMESPACE/NAME"),
        ("cloudflare", {"credentials_file": Path("/dev/null")}, "is empty"),
        ("command:/bin/sh -x", {}, "without arguments"),
        ("command:/bin/sh", {"resolver": "dns.example.com"}, "not an IP address"),
        ("command:/bin/sh", {"domains": "https://example.com"}, "not a domain"),
        ("command:/bin/sh", {"zones": "a/b"}, "not a domain"),
        ("command:/bin/sh", {"wait": "2h"}, "not between"),
        ("command:/bin/sh", {"wait": "soon"}, "not a duration"),
        ("command:/bin/sh", {"check": "none"}, "set only --acme-dns-wait"),
        ("", {"wait": "1m"}, "need --acme-dns PROVIDER"),
        ("", {"credentials": "a"}, "need --acme-dns PROVIDER"),
    ],
)
def test_invalid_flags(provider, flags, message):
    with pytest.raises(typer.BadParameter, match=message):
        dns_settings(provider, **flags)


def test_dns_needs_acme():
    with pytest.raises(typer.BadParameter, match="need --acme EMAIL"):
        AcmeFlags(acme_dns="cloudflare").settings()


def test_credentials_are_read_for_each_use(tmp_path):
    file = tmp_path / "token"
    file.write_text("old")
    settings = dns_settings("cloudflare", credentials_file=file)
    file.write_text("new\r\n", encoding="utf-16")
    assert read_credentials(settings, lambda: None) == "new"
    file.unlink()
    with pytest.raises(AcmeError, match="token: "):
        read_credentials(settings, lambda: None)
    with pytest.raises(AcmeError, match="the Secret a/b does not exist"):
        read_credentials(dns_settings("cloudflare", secret="a/b"), Mesh)


def test_a_fixed_wait_replaces_only_the_default_check():
    flags = ({}, {"wait": "2m"}, {"wait": "5s", "check": "resolver"})
    settings = [dns_settings("command:/bin/sh", **each) for each in flags]
    assert [(each.wait, each.check) for each in settings] == [(0, "servers"), (120, "none"), (5, "resolver")]
