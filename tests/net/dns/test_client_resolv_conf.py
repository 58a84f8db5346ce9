"""What ``/etc/resolv.conf`` says."""

from __future__ import annotations

from pathlib import Path

from meshd.net.dns.client import ResolvConf, parse_resolv_conf, read_resolv_conf


def test_a_usual_file() -> None:
    text = "# made by hand\nsearch Default.svc.cluster.local svc.cluster.local.\nnameserver 10.0.0.2\noptions ndots:5 timeout:1\n"
    assert parse_resolv_conf(text) == ResolvConf(
        ("10.0.0.2",), ("default.svc.cluster.local", "svc.cluster.local"), 5, 1
    )


def test_what_cannot_be_read_is_passed_over() -> None:
    text = "nameserver ns.example.com\nnameserver\nnameserver 1.1.1.1 ; the first\noptions ndots:many\ndomain .\n"
    assert parse_resolv_conf(text) == ResolvConf(("1.1.1.1",))


def test_no_more_servers_than_others_ask() -> None:
    text = "".join(f"nameserver 10.0.0.{each}\n" for each in (1, 1, 2, 3, 4))
    assert parse_resolv_conf(text).servers == ("10.0.0.1", "10.0.0.2", "10.0.0.3")


def test_ipv6_and_its_zone() -> None:
    """Without its zone nobody finds a link-local address."""
    assert parse_resolv_conf("nameserver fe80::1%eth0\nnameserver fd00::53\n").servers == ("fe80::1%eth0", "fd00::53")


def test_how_servers_are_asked() -> None:
    usual = parse_resolv_conf("")
    assert (usual.timeout, usual.attempts, usual.rotate) == (5, 2, False)
    told = parse_resolv_conf("options rotate timeout:99\noptions attempts:3")
    assert (told.timeout, told.attempts, told.rotate) == (30, 3, True)
    none = parse_resolv_conf("options timeout:0 attempts:0")
    assert (none.timeout, none.attempts) == (1, 1)


def test_without_a_file_the_machine_itself_is_asked(tmp_path: Path) -> None:
    assert read_resolv_conf(tmp_path / "resolv.conf") == ResolvConf(("127.0.0.1",))
    assert parse_resolv_conf("search example.org").servers == ("127.0.0.1",)


def test_names_are_completed_with_the_machine_s_domain_where_nothing_is_said() -> None:
    assert parse_resolv_conf("", "db-0.Shop.example.org").search == ("shop.example.org",)
    assert parse_resolv_conf("", "db-0").search == ()
    assert parse_resolv_conf("search .", "db-0.shop.example.org").search == ()
