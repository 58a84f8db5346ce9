"""Which processes start, and with which ports."""

import pytest

from meshd.errors import StartError
from meshd.features.up.plan import select_entries, wanted_ports
from meshd.features.up.procfile import Entry

CSS, WEB = ENTRIES = (Entry("css_watch", "a"), Entry("web", "b"))


def test_the_users_port_is_for_web():
    assert wanted_ports(ENTRIES, {"PORT": "3000"}) == {"web": 3000, "css-watch": 3100}
    assert wanted_ports(ENTRIES, {"PORT": ""}) == {"web": 21000, "css-watch": 21100}
    assert wanted_ports(ENTRIES, {"PORT": "65535"}) == {"web": 65535, "css-watch": 21000}


@pytest.mark.parametrize("text", ["http", "0", "65536", "-1"])
def test_an_invalid_port(text):
    with pytest.raises(StartError, match="is not a port"):
        wanted_ports(ENTRIES, {"PORT": text})


def test_an_entry_is_excluded_by_either_name():
    assert select_entries(ENTRIES, ["css_watch"]) == select_entries(ENTRIES, ["css-watch"]) == (WEB,)
    with pytest.raises(StartError, match="--except api: the Procfile has only css_watch, web"):
        select_entries(ENTRIES, ["api"])
