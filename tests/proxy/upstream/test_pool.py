"""The errors for connections that cannot be opened."""

import errno

import pytest

from meshd.errors import ConnectionLost, ConnectionRefused, with_cause
from meshd.net.address import Address
from meshd.proxy.upstream.pool import connect_error


def lost(number: int) -> Exception:
    return with_cause(ConnectionLost("failed"), OSError(number, "failed"))


@pytest.mark.parametrize(
    ("error", "is_application", "cause", "hint"),
    [
        (ConnectionRefused("refused"), True, "the application is not listening at", "start the application"),
        (ConnectionRefused("refused"), False, "refused", "start the service"),
        (lost(errno.EMFILE), True, "cannot connect to the application at", "the proxy has reached its limit"),
        (lost(errno.EHOSTUNREACH), False, "failed", "check the address, and the network route"),
    ],
)
def test_only_a_refused_connection_blames_the_server(error, is_application, cause, hint):
    found = connect_error(error, Address("10.0.0.1", 80), is_application=is_application)
    assert found.cause.startswith(cause)
    assert (found.hint or "").startswith(hint)
