"""Strict structure: every mistake at once, with its path and a way out."""

from __future__ import annotations

from typing import Any, ClassVar

import attrs
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshd.config.extensions.registry import KINDS
from meshd.config.kinds.conversion import Converter, suggestion
from meshd.config.kinds.fields import Map, PortSelector, StringMatch
from meshd.config.kinds.kubernetes import Service
from meshd.config.kinds.mesh.config import MeshConfig, MeshNetworks
from meshd.config.kinds.networking.destination_rule import DestinationRule
from meshd.config.kinds.networking.entries import ServiceEntry
from meshd.config.kinds.networking.proxies import ServerTLSSettings
from meshd.config.kinds.networking.virtual_service import (
    Destination,
    HTTPMatchRequest,
    HTTPRetry,
    HTTPRoute,
    VirtualService,
)
from meshd.config.kinds.problems import Level
from meshd.config.kinds.security import AuthorizationPolicy, From, Source
from meshd.config.yaml.document import format_path
from tests.config.strategies import SHAPES


@attrs.frozen
class Half:
    """A kind of which meshd knows less than there is."""

    names: tuple[str, ...] = ()
    guard: str = ""
    size: int = 0
    later: str = ""
    never: str = ""

    PARTLY: ClassVar[Map[str, str]] = Map({"names": "the first counts"})
    REFUSED: ClassVar[frozenset[str]] = frozenset({"guard"})
    UNSUPPORTED: ClassVar[frozenset[str]] = frozenset({"later"})
    IRRELEVANT: ClassVar[Map[str, str]] = Map({"never": "nobody reads it"})


@pytest.fixture(scope="module")
def converter() -> Converter:
    return Converter()


def problem_lines(converter: Converter, value: Any, cls: type) -> list[str]:
    """Everything that is said of a value, by level."""
    _, problems = converter.structure(value, cls)
    return [f"{problem.level.lower()} {problem.text}" for problem in problems]


def made(converter: Converter, value: Any, cls: type) -> Any:
    result, problems = converter.structure(value, cls)
    assert problems == ()
    return result


def test_makes_what_it_reads(converter: Converter) -> None:
    value = {
        "name": "r",
        "match": [{"uri": {"prefix": "/a"}, "headers": {"x": {"exact": "1"}}, "port": 80}],
        "route": [{"destination": {"host": "a", "port": {"number": 80}}, "weight": 5}],
        "timeout": "1m30s",
        "retries": {"attempts": 0, "retryRemoteLocalities": None},
    }
    route: HTTPRoute = made(converter, value, HTTPRoute)
    assert route.match[0].uri == StringMatch(prefix="/a")
    assert route.match[0].headers == Map({"x": StringMatch(exact="1")})
    assert route.route[0].destination == Destination("a", port=PortSelector(80))
    assert route.timeout == 90.0
    assert route.retries is not None
    assert route.retries.attempts == 0
    assert hash(route) == hash(made(converter, value, HTTPRoute))


def test_keywords_lose_their_underscore(converter: Converter) -> None:
    policy = made(converter, {"rules": [{"from": [{"source": {"principals": ["*"]}}]}]}, AuthorizationPolicy)
    assert policy.rules[0].from_ == (From(Source(principals=("*",))),)
    assert problem_lines(converter, {"rules": [{"from_": []}]}, AuthorizationPolicy) == [
        'error rules[0].from_: unknown field; did you mean "from"?'
    ]
    assert problem_lines(converter, {"rules": [{"from": [{"source": {"principals": [1]}}]}]}, AuthorizationPolicy) == [
        "error rules[0].from[0].source.principals[0]: expected text, found the number 1; put it in quotes"
    ]


def test_numbers_or_names(converter: Converter) -> None:
    service = made(
        converter, {"ports": [{"port": 80, "targetPort": "http"}, {"port": 81, "targetPort": 8081}]}, Service
    )
    assert [port.targetPort for port in service.ports] == ["http", 8081]
    assert problem_lines(converter, {"ports": [{"port": 80, "targetPort": 1.5}]}, Service) == [
        "error ports[0].targetPort: expected a number or a name, found the number 1.5"
    ]


@pytest.mark.parametrize(
    ("value", "cls", "message"),
    [
        ({"timeout": 5}, HTTPRoute, "timeout: expected a duration such as 2s or 100ms, found the number 5; write 5s"),
        ({"timeout": "5"}, HTTPRoute, 'write "5s" for seconds'),
        ({"timeout": True}, HTTPRoute, "found the boolean true"),
        (
            {"name": True},
            HTTPRoute,
            "name: expected text, found the boolean true (YAML reads yes, no, on, off, y and n as booleans); put it in quotes",
        ),
        ({"name": 1.5}, HTTPRoute, "name: expected text, found the number 1.5; put it in quotes"),
        ({"name": {}}, HTTPRoute, "name: expected text, found a mapping"),
        (
            {"retries": {"attempts": "50"}},
            HTTPRoute,
            'expected a whole number, found the text "50"; remove the quotes',
        ),
        ({"retries": {"attempts": 1.5}}, HTTPRoute, "expected a whole number, found the number 1.5"),
        ({"retries": {"attempts": False}}, HTTPRoute, "expected a whole number, found the boolean false"),
        ({"retries": {"attempts": 2**70}}, HTTPRoute, "this number is too large: the maximum is 2147483647"),
        ({"retries": {"attempts": -(2**31) - 1}}, HTTPRoute, "this number is too small: the minimum is -2147483648"),
        ({"match": [{"port": -1}]}, HTTPRoute, "match[0].port: this number is too small: the minimum is 0"),
        (
            {"match": [{"port": 2**32}]},
            HTTPRoute,
            "match[0].port: this number is too large: the maximum is 4294967295",
        ),
        ({"match": [{"port": 1e300}]}, HTTPRoute, "match[0].port: this number is too large"),
        ({"directResponse": {"status": 200, "body": {"bytes": "a!"}}}, HTTPRoute, "body.bytes: expected base64"),
        (
            {"directResponse": {"status": 200, "body": {"bytes": "YWJj ZA=="}}},
            HTTPRoute,
            'line breaks with spaces: write "|" before the text',
        ),
        ({"fault": {"abort": {"percentage": {"value": "50"}}}}, HTTPRoute, 'expected a number, found the text "50"'),
        ({"fault": {"abort": {"percentage": {"value": True}}}}, HTTPRoute, "expected a number, found the boolean true"),
        ({"httpsRedirect": "false"}, ServerTLSSettings, 'expected true or false, found the text "false"'),
        ({"httpsRedirect": 0}, ServerTLSSettings, "expected true or false, found the number 0"),
        ({"match": {"uri": {}}}, HTTPRoute, "match: expected a list, found a mapping"),
        ({"hosts": "reviews"}, VirtualService, 'hosts: expected a list, found the text "reviews"; write it as an item'),
        ({"match": [[]]}, HTTPRoute, "match[0]: expected a mapping, found a list"),
        ({"route": [None]}, HTTPRoute, "route[0]: expected a mapping, found nothing"),
        ({"match": [{"headers": []}]}, HTTPRoute, "match[0].headers: expected a mapping, found a list"),
        ({"match": [{"headers": {"x": None}}]}, HTTPRoute, "match[0].headers.x: expected a mapping, found nothing"),
        ({"mirrorPercentage": 50}, HTTPRoute, "expected a mapping, found the number 50; write {value: 50}"),
        (
            {"match": [{"headers": {"x": "a"}}]},
            HTTPRoute,
            'x: expected a mapping, found the text "a"; write {exact: a}',
        ),
        ({"match": [{"sourceLabels": {"v": 1}}]}, HTTPRoute, "sourceLabels.v: expected text, found the number 1"),
        ({"subsets": [{"labels": {}}]}, DestinationRule, 'subsets[0]: the field "name" is missing'),
        ({"mode": "SIMPEL"}, ServerTLSSettings, 'mode: unknown value: the text "SIMPEL"; did you mean "SIMPLE"?'),
        ({"mode": "simple"}, ServerTLSSettings, 'did you mean "SIMPLE"?'),
        ({"mode": "x"}, ServerTLSSettings, "it must be one of PASSTHROUGH, SIMPLE, MUTUAL"),
        ({"mode": 1}, ServerTLSSettings, "mode: unknown value: the number 1"),
        ({"mode": []}, ServerTLSSettings, "mode: expected one of PASSTHROUGH, SIMPLE"),
        ({"export_to": []}, VirtualService, 'export_to: unknown field; did you mean "exportTo"?'),
        ({"exportto": []}, VirtualService, 'did you mean "exportTo"?'),
        ({"zzz": []}, DestinationRule, "zzz: unknown field; known here: exportTo, host, subsets"),
        (5, VirtualService, "expected a mapping, found the number 5"),
        ([], VirtualService, "expected a mapping, found a list"),
        ({"guard": "x"}, Half, "does not support this field yet, and ignoring it would allow more"),
    ],
)
def test_one_mistake(converter: Converter, value: Any, cls: type, message: str) -> None:
    result, problems = converter.structure({"host": "a", **value} if cls is DestinationRule else value, cls)
    assert result is None
    [problem] = problems
    assert problem.level is Level.ERROR
    assert message in problem.text


def test_every_mistake_at_once(converter: Converter) -> None:
    value = {
        "http": [
            {"route": [{"destination": {}, "wieght": 5, "weight": "5"}], "timeout": 3},
            5,
            {"redirect": {"port": "x"}},
        ],
        "hosts": [1],
        "what": {},
    }
    assert problem_lines(converter, value, VirtualService) == [
        'error http[0].route[0].destination: the field "host" is missing',
        'error http[0].route[0].wieght: unknown field; did you mean "weight"?',
        'error http[0].route[0].weight: expected a whole number, found the text "5"; remove the quotes',
        "error http[0].timeout: expected a duration such as 2s or 100ms, found the number 3; write 3s for seconds",
        "error http[1]: expected a mapping, found the number 5",
        'error http[2].redirect.port: expected a whole number, found the text "x"',
        "error hosts[0]: expected text, found the number 1; put it in quotes",
        "error what: unknown field; known here: exportTo, gateways, hosts, http, tcp, tls",
    ]


def test_unsupported_is_a_warning_and_the_rest_counts(converter: Converter) -> None:
    half, problems = converter.structure({"later": "a", "size": 80}, Half)
    assert [f"{problem.level} {problem.code} {problem.text}" for problem in problems] == [
        "Warning MD0002 later: meshd does not support this field yet: it has no effect"
    ]
    assert half == Half(size=80, later="a")


def test_a_field_that_is_irrelevant_says_why(converter: Converter) -> None:
    half, problems = converter.structure({"never": "a"}, Half)
    assert half == Half(never="a")
    assert [f"{problem.level} {problem.code} {problem.text}" for problem in problems] == [
        "Info MD0005 never: this field has no effect: nobody reads it"
    ]


def test_a_field_with_some_of_its_effect(converter: Converter) -> None:
    half, problems = converter.structure({"names": ["a", "b"]}, Half)
    assert half == Half(("a", "b"))
    assert [f"{problem.level} {problem.text}" for problem in problems] == [
        "Warning names: meshd supports this field only in part: the first counts"
    ]


def test_an_unsupported_field_that_is_not_given_is_not_mentioned(converter: Converter) -> None:
    assert problem_lines(converter, {"statPrefix": None}, HTTPMatchRequest) == []


def test_irrelevant_is_an_info(converter: Converter) -> None:
    assert problem_lines(converter, {"topologyKeys": "None"}, Service) == [
        "info topologyKeys: this field has no effect: Kubernetes 1.22 has removed it; use trafficDistribution"
    ]


def test_nothing_is_an_empty_mapping(converter: Converter) -> None:
    assert made(converter, None, VirtualService) == VirtualService()
    assert problem_lines(converter, None, ServiceEntry) == ['error the field "hosts" is missing']


@pytest.mark.parametrize(
    ("word", "known", "text"),
    [
        ("wieght", ("weight", "headers"), '; did you mean "weight"?'),
        ("HOST", ("host",), '; did you mean "host"?'),
        ("export-to", ("exportTo",), '; did you mean "exportTo"?'),
        ("qqq", ("a", "b"), "; known here: a, b"),
        ("qqq", tuple("abcdefg"), ""),
        ("qqq", (), ""),
    ],
)
def test_suggestions(word: str, known: tuple[str, ...], text: str) -> None:
    assert suggestion(word, known) == text


def test_a_whole_number_may_have_a_point(converter: Converter) -> None:
    assert made(converter, {"attempts": 3.0}, HTTPRetry).attempts == 3
    assert type(made(converter, {"attempts": 3.0}, HTTPRetry).attempts) is int


def test_an_empty_match_is_for_everything(converter: Converter) -> None:
    route, problems = converter.structure({"match": [None, {"port": 80}]}, HTTPRoute)
    assert route is not None
    assert route.match == (HTTPMatchRequest(), HTTPMatchRequest(port=80))
    assert [problem.text for problem in problems] == ["match[0]: an empty item matches everything"]


def test_fields_that_istio_has_removed(converter: Converter) -> None:
    service, problems = converter.structure({"http": [{"websocketUpgrade": True, "appendHeaders": {}}]}, VirtualService)
    assert (len(service.http), [each.level for each in problems]) == (1, [Level.INFO] * 2)
    assert converter.structure({"http": [{"removeRequestHeaders": ["x-user"]}]}, VirtualService)[0] is None


def test_an_unknown_field_is_told_though_it_is_null(converter: Converter) -> None:
    assert problem_lines(converter, {"exportto": None}, VirtualService) == [
        'error exportto: unknown field; did you mean "exportTo"?'
    ]


def test_protobuf() -> None:
    converter = Converter(protobuf=True)
    value = {
        "trust_domain": "a.example",
        "default_config": {"concurrency": "2", "tracing": {"sampling": "10.5"}, "statNameLength": 5.0},
        "outboundTrafficPolicy": {},
        "extensionProviders": [{"name": "x", "envoyFileAccessLog": {"logFormat": {"labels": {"a": ["%B%", 1]}}}}],
    }
    config, problems = converter.structure(value, MeshConfig)
    assert config is not None
    assert Level.ERROR not in {problem.level for problem in problems}
    assert config.trustDomain == "a.example"
    assert config.defaultConfig.concurrency == 2
    assert config.defaultConfig.statusPort == 15020
    assert config.defaultConfig.tracing is not None
    assert config.defaultConfig.tracing.sampling == 10.5
    assert config.outboundTrafficPolicy.mode == "REGISTRY_ONLY"
    log = config.extensionProviders[0].envoyFileAccessLog
    assert log is not None
    assert log.logFormat is not None
    assert log.logFormat.labels == Map({"a": ("%B%", 1)})
    assert hash(config) == hash(converter.structure(value, MeshConfig)[0])
    assert problem_lines(converter, {"trust_domian": 1, "enableAutoMtls": "true"}, MeshConfig) == [
        'error trust_domian: unknown field; did you mean "trustDomain"?',
        'error enableAutoMtls: expected true or false, found the text "true"; remove the quotes',
    ]


RESOURCES = [*(kind.resource for kind in KINDS), MeshConfig, MeshNetworks]


@pytest.mark.slow
@settings(max_examples=300, deadline=None)
@given(resource=st.sampled_from(RESOURCES), value=SHAPES)
def test_the_quick_way_makes_the_same(converter: Converter, resource: Any, value: Any) -> None:
    shape = converter._shape(resource)
    try:
        quick = shape.make(value)
    except ValueError:
        return
    problems: list[Any] = []
    assert shape.check(value, (), problems) == quick
    assert problems == []


@settings(max_examples=300, deadline=None)
@given(kind=st.sampled_from(KINDS), value=SHAPES)
def test_any_shape_is_made_or_refused(converter: Converter, kind: Any, value: Any) -> None:
    result, problems = converter.structure(value, kind.resource, ("spec",))
    refused = any(problem.level is Level.ERROR for problem in problems)
    assert (result is None) is refused
    for problem in problems:
        assert format_path(problem.path).startswith("spec")
        assert "\n" not in problem.text
