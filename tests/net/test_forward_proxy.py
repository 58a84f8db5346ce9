"""What HTTPS_PROXY and NO_PROXY mean."""

import pytest

from meshd.errors import ConfigError
from meshd.net.address import Address
from meshd.net.forward_proxy import ForwardProxy, ProxyServer

TARGET = Address("a.test", 443)


@pytest.mark.parametrize(
    ("no_proxy", "direct", "proxied"),
    [
        ("", "localhost 127.0.0.2 ::1 a.b.svc a.b.svc.cluster.local.", "127.test 10.0.0.1 a"),
        ("*", "a.test 10.0.0.1", ""),
        ("b, A.test,,.", "a.test x.a.test. b", "xa.test a.test.org"),
        (".a.test *.b.test", "x.a.test x.b.test", "a.test b.test"),
        ("a.test:443,b.test:80,[fd00::1]:443", "a.test fd00::1", "b.test fd00::2"),
        ("10.1.2.3/16,fd00::/8,0.1,1/99", "10.1.9.9 fd00::2", "10.0.0.1 a.test"),
    ],
)
def test_exceptions(no_proxy, direct, proxied):
    proxy, hosts = ForwardProxy("p:3128", no_proxy), f"{direct} {proxied}".split()
    assert [host for host in hosts if proxy.server_for(Address(host, 443))] == proxied.split()


def test_the_variables():
    def read(**environ):
        return ForwardProxy.read(environ, bool).server_for(TARGET)

    assert read(HTTPS_PROXY="https://me:a%40b@p/", https_proxy="q") == ProxyServer(Address("p", 443), True, b"me:a@b")
    assert read(HTTPS_PROXY="", https_proxy="[::1]:8") == ProxyServer(Address("::1", 8))
    assert read(http_proxy="p") is read(https_proxy="p", no_proxy="test") is None


@pytest.mark.parametrize("url", ["socks5://me:secret@p:1", "http://me:secret/@p", "http://secret:1#@p", "http://", "["])
def test_an_invalid_url_is_not_repeated(url):
    with pytest.raises(ConfigError, match="HTTPS_PROXY is invalid") as raised:
        ForwardProxy(url).server_for(TARGET)
    assert "secret" not in str(raised.value)
