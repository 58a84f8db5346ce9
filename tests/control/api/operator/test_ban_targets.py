"""An operator bans a proxy by any name that a command prints."""

from __future__ import annotations

import pytest

from meshd.control.api.operator.ban_targets import CertificateOwner, find_node, is_known, similar_targets
from meshd.control.audit import IssuedCertificate
from meshd.control.ca.bans import IDENTITY, NODE, SERIAL, Ban
from meshd.errors import ConfigError


def owner(node: str, account: str, namespace: str = "default") -> CertificateOwner:
    identity = f"spiffe://cluster.local/ns/{namespace}/sa/{account}"
    return CertificateOwner.of(IssuedCertificate(identity, "ab12", 1.0, node))


SHOP, CART, OTHER_CART = owner("shop.vm.1", "shop"), owner("cart-v1.vm.2", "cart"), owner("cart-v2.vm.3", "cart")
AGENT = CertificateOwner.of(IssuedCertificate("spiffe://cluster.local/node/vm7", "ab13", 1.0, "vm7"))
OWNERS = (SHOP, CART, OTHER_CART, AGENT)


@pytest.mark.parametrize(
    "name",
    [
        "shop.vm.1",
        "shop.vm.1.default",
        "default/shop.vm.1",
        "default/shop.vm.1.shop",
        "shop",
        "default/shop",
        "shop.default",
        "spiffe://cluster.local/ns/default/sa/shop",
    ],
)
def test_a_proxy_has_many_names(name: str) -> None:
    assert find_node(name, OWNERS, ()) == "shop.vm.1"


def test_an_unknown_name_stays_as_it_is() -> None:
    assert find_node("vm8", OWNERS, ()) == "vm8"
    assert find_node("other/shop.vm.1", OWNERS, ()) == "other/shop.vm.1"
    assert find_node("vm7", OWNERS, ()) == "vm7"


def test_a_name_of_several_proxies_bans_none() -> None:
    with pytest.raises(ConfigError, match=r"several proxies: cart-v1\.vm\.2, cart-v2\.vm\.3\. Use the full name"):
        find_node("cart", OWNERS, ())
    assert find_node("cart-v1.vm.2", (*OWNERS, owner("cart-v1.vm.21", "cart")), ()) == "cart-v1.vm.2"


def test_a_ban_is_found_when_the_log_has_been_rotated() -> None:
    assert find_node("gone.vm.9.default", OWNERS, ("gone.vm.9",)) == "gone.vm.9"
    assert find_node("default/gone.vm.9", OWNERS, ("gone.vm.9",)) == "gone.vm.9"


@pytest.mark.parametrize(
    ("kind", "name", "similar"),
    [
        (NODE, "shopp", ("--node shop.vm.1",)),
        (IDENTITY, "spiffe://cluster.local/ns/default/sa/shopp", ("default/shop",)),
        # `meshd graph` prints the workload, not its service account.
        (IDENTITY, "spiffe://cluster.local/ns/default/sa/cart-v2", ("--node cart-v2.vm.3", "default/cart")),
        (NODE, "vm8", ()),
    ],
)
def test_an_unknown_name_has_similar_ones(kind: str, name: str, similar: tuple[str, ...]) -> None:
    ban = Ban(kind, name, 0.0)
    assert not is_known(ban, OWNERS)
    assert similar_targets(ban, OWNERS)[: len(similar) or None] == similar


def test_known_names_need_no_valid_certificate() -> None:
    assert is_known(Ban(NODE, "vm7", 0.0), OWNERS)
    assert is_known(Ban(IDENTITY, SHOP.identity, 0.0), OWNERS)
    assert is_known(Ban(SERIAL, "ff", 0.0), ())
