"""For how long a proxy remembers a replaced container, and what its address then means."""

from __future__ import annotations

import attrs
import pytest

from meshd.features.docker.capture.messages import REPLACEMENT_WAIT, Peer
from meshd.features.docker.programs.replacements import STOP_PAUSE, Replacements
from meshd.protocol.messages.docker import service_address

OLD = Peer(run="1", service="web", addresses=("172.18.0.2",), is_replaced=True)
OTHER = Peer(run="2", service="db", addresses=("172.18.0.3",))


def known(replacements, now):
    assert not replacements.has_service(service_address("db"), now)
    assert replacements.find_sole("172.18.0.3", now) is None
    return replacements.has_service(service_address("web"), now), replacements.find_sole("172.18.0.2", now)


def test_the_pause_counts_from_the_start_and_the_wait_from_the_end():
    replacements = Replacements()
    assert [replacements.update([OLD, OTHER], now) for now in (0, 1)] == [[OLD], []]
    assert [replacements.is_paused(*each) for each in ((OLD, 1), (OLD, STOP_PAUSE), (OTHER, 1))] == [True, False, False]
    assert [replacements.update([OTHER], now) for now in (100, 101)] == [[OLD], []]
    assert known(replacements, 99 + REPLACEMENT_WAIT) == (True, OLD)
    assert known(replacements, 100 + REPLACEMENT_WAIT) == (False, None)
    replacements.update([OTHER], 200)
    assert not replacements._by_run


@pytest.mark.parametrize(
    ("states", "is_awaited"),
    [
        pytest.param([[OLD], [attrs.evolve(OLD, is_replaced=False)]], False, id="successor removed"),
        pytest.param([[attrs.evolve(OLD, addresses=())]], False, id="no common network"),
        pytest.param([[OLD, attrs.evolve(OTHER, service="web")]], True, id="second instance"),
        pytest.param([[OLD], [attrs.evolve(OTHER, addresses=OLD.addresses)], []], True, id="address reused"),
    ],
)
def test_an_address_that_does_not_stand_for_its_service(states, is_awaited):
    replacements = Replacements()
    for peers in states:
        replacements.update(peers, 0)
    assert known(replacements, 1) == (is_awaited, None)
