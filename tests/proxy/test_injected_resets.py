"""``http2Error``: a client gets no answer, by the error code that the configuration says."""

from __future__ import annotations

import pytest

from meshd.errors import MeshdError, ResponseFlag, UpstreamError
from meshd.protocol.snapshot.filters import Fault, FaultAbort
from meshd.protocol.snapshot.matches import Percent
from tests.proxy.rig import Rig
from tests.proxy.snapshots import forward, gateway, route

A = "10.0.0.1:9080"
ALWAYS = Percent(1_000_000)
ENHANCE_YOUR_CALM = 11


async def test_a_stream_is_reset_and_its_connection_lives(nursery, autojump_clock) -> None:
    reset = route(forward("c"), "/reset", filters=(Fault(abort=FaultAbort(ALWAYS, http2_error=ENHANCE_YOUR_CALM)),))
    rig = await Rig.start(nursery, gateway(reset, route(forward("c")), endpoints={"c": [A]}))
    backend = await rig.upstream(A)
    with pytest.raises(UpstreamError, match="ENHANCE_YOUR_CALM"):
        await rig.get("/reset", http2=True)
    assert (await rig.get("/", http2=True)).status == 200
    assert len(backend.requests) == 1
    (cut, whole) = await rig.logs()
    assert cut["response_flags"] == ResponseFlag.FAULT_INJECTED
    assert (cut["response_code"], cut["response_code_details"]) == (0, "fault_filter_abort")
    assert whole["response_flags"] == "-"


async def test_over_http1_the_connection_ends(nursery, autojump_clock) -> None:
    reset = route(forward("c"), filters=(Fault(abort=FaultAbort(ALWAYS, http2_error=7)),))
    rig = await Rig.start(nursery, gateway(reset, endpoints={"c": [A]}))
    with pytest.raises(MeshdError):
        await rig.get("/")
    (cut,) = await rig.logs()
    assert (cut["response_flags"], cut["response_code"]) == ("FI", 0)
