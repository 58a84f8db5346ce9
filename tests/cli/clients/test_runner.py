"""The asynchronous part of a one-shot command."""

from __future__ import annotations

import pytest

from meshd.cli.clients.runner import run_async
from meshd.errors import LinkFault, MeshdError, TlsAlert, link_fault_of


def test_an_error_keeps_its_cause_without_its_group() -> None:
    async def fail() -> None:
        error = MeshdError("the request has failed")
        error.__cause__ = TlsAlert("unknown ca")
        raise ExceptionGroup("from a nursery", [error])

    with pytest.raises(MeshdError) as raised:
        run_async(fail)
    assert link_fault_of(raised.value) is LinkFault.CERTIFICATE_REFUSED
