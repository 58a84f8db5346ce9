"""The list of filters."""

from __future__ import annotations

import random
import re
import typing

import pytest

from meshd.errors import ConfigError
from meshd.policy.authz.filter import ConnectionAuthorization, RequestAuthorization
from meshd.policy.chain import FILTERS, build_connection_filters, build_filters
from meshd.policy.context import FilterContext
from meshd.policy.faults import Abort, Delay
from meshd.policy.headers.edits import HeaderEdits
from meshd.protocol.snapshot.filters import Authorization, Fault, FaultAbort, FaultDelay, FilterSpec, HeaderEdit
from meshd.protocol.snapshot.matches import Percent
from meshd.request.exchange import is_async_filter
from tests.support.system.paths import ROOT

CONTEXT = FilterContext(random.Random(1))
FAULT = Fault(FaultDelay(1.0, Percent(1)), FaultAbort(Percent(1), http_status=500))


def test_every_specification_has_one_line_and_a_name() -> None:
    assert len(FILTERS) == len(typing.get_args(FilterSpec))
    assert {line.specification for line in FILTERS} == set(typing.get_args(FilterSpec))
    assert len({line.name for line in FILTERS}) == len(FILTERS)


def test_filters_come_in_the_order_of_the_list_and_a_fault_is_two() -> None:
    filters = build_filters((HeaderEdit(), FAULT, Authorization()), CONTEXT)
    assert [type(each.item) for each in filters] == [RequestAuthorization, Delay, Abort, HeaderEdits]
    assert [each.name for each in filters] == ["authorization", "fault", "fault", "headers"]
    assert [is_async_filter(each.item) for each in filters] == [False, True, False, False]
    assert build_filters((Fault(),), CONTEXT) == ()


def test_connections_know_authorization_only() -> None:
    assert [type(each) for each in build_connection_filters((Authorization(),), CONTEXT)] == [ConnectionAuthorization]
    with pytest.raises(ConfigError, match="Fault is not a filter for connections"):
        build_connection_filters((FAULT,), CONTEXT)


def test_a_specification_nobody_knows_is_refused() -> None:
    with pytest.raises(ConfigError, match="object is not a filter"):
        build_filters((object(),), CONTEXT)  # type: ignore[arg-type]


@pytest.mark.slow
def test_modules_of_meshd_are_not_named_in_strings() -> None:
    """No type checker follows such a name. The exceptions load all their names in their own tests."""
    package, loads_by_name = ROOT / "meshd", re.compile(r"""import_module\(f?["'](?:meshd|\{__name__)""")
    found = {str(each.relative_to(package)) for each in package.rglob("*.py") if loads_by_name.search(each.read_text())}
    assert found == {"features/__init__.py", "internals/status.py"}, "import it inside a function"
