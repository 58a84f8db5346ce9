"""A proxy whose root is from the future accepts an earlier copy of this root, and no other root."""

import pytest
import trio

from meshd.control.ca.signing.roots import OwnCa
from meshd.net import clock_jumps
from tests.support.mesh.control import RunningControl


@pytest.mark.parametrize("has_same_key", [True, False])
async def test_a_root_from_the_future_is_replaced_only_with_its_key(
    control, launch, clock, nursery, autojump_clock, has_same_key
):
    def create_token():
        return control.tokens.create("default", "reviews")[1]

    nursery.start_soon(clock_jumps.watch, clock)
    holder = launch(find_token=create_token, trust_bundle=control.authority.bundle.pem).agent.identity
    await trio.sleep(1)
    await control.stop()
    for token in control.tokens.list():
        control.tokens.revoke(token.id)
    clock.skew = -86400
    OwnCa(control.state, "cluster.local", clock).repair_start()
    control = RunningControl(control.network, control.state if has_same_key else control.state / "other", clock)
    await control.start(nursery)
    await trio.sleep(5)
    assert (holder.current.not_before < clock()) == has_same_key
