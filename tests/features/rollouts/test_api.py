"""Who may see and control Rollouts."""

import pytest

from meshd.control.api.operator.roles import Role
from meshd.control.api.requests import Refusal
from meshd.features.rollouts.api import RolloutApi


def test_viewers_see_rollouts_and_editors_control_them():
    roles = RolloutApi(tuple, None, bool).handlers(lambda role, _action, _handler: role)
    assert roles == {(b"GET", "/v1/rollouts"): Role.VIEWER, (b"POST", "/v1/rollouts"): Role.EDITOR}


async def test_there_is_no_empty_list_before_the_first_configuration():
    with pytest.raises(Refusal, match="no configuration yet"):
        await RolloutApi(tuple, None, lambda: False).show()
