"""What all of Envoy's configuration is made of."""

from __future__ import annotations

import pytest

from meshd.envoy.context import CONFIGURATION_CLUSTER, EnvoySockets
from meshd.envoy.values import Json, duration, header_matcher, string_matcher
from meshd.protocol.snapshot.matches import HeaderMatch, MatchKind, StringMatch


@pytest.mark.parametrize(("seconds", "text"), [(0.0, "0s"), (10, "10s"), (0.025, "0.025s"), (1.5, "1.5s")])
def test_durations(seconds: float, text: str) -> None:
    assert duration(seconds) == text


@pytest.mark.parametrize(
    ("match", "made"),
    [
        (StringMatch(MatchKind.EXACT, ""), {"exact": ""}),
        (StringMatch(MatchKind.PREFIX, "a", ignore_case=True), {"prefix": "a", "ignore_case": True}),
        (StringMatch(MatchKind.PREFIX, ""), {"safe_regex": {"regex": ".*"}}),
        (StringMatch(MatchKind.REGEX, "a|b", ignore_case=True), {"safe_regex": {"regex": "a|b"}}),
        (StringMatch(MatchKind.NON_EMPTY, ignore_case=True), {"safe_regex": {"regex": "(?i).+"}}),
        (StringMatch(MatchKind.NON_EMPTY), {"safe_regex": {"regex": ".+"}}),
        (StringMatch(MatchKind.PATH_PREFIX, "/a.b/"), {"safe_regex": {"regex": r"/a\.b(?:/.*)?"}}),
    ],
)
def test_strings(match: StringMatch, made: Json) -> None:
    assert string_matcher(match) == made


def test_headers() -> None:
    absent = HeaderMatch("x-a", StringMatch(MatchKind.PRESENT), invert=True)
    assert header_matcher(absent) == {"name": "x-a", "present_match": True, "invert_match": True}
    other = HeaderMatch("x-a", StringMatch(MatchKind.EXACT, "b"), invert=True)
    assert header_matcher(other)["treat_missing_header_as_empty"]


def test_what_changes_is_asked_for_at_one_place() -> None:
    places = EnvoySockets("/run/envoy")
    routes, secrets = places.source("rds", "a"), places.source("sds", "a")
    assert routes["api_config_source"] == secrets["api_config_source"]
    assert "initial_fetch_timeout" in secrets, "an Envoy must not wait long for a missing secret"
    assert places.source("lds", "a")["api_config_source"]["cluster_names"] == [CONFIGURATION_CLUSTER]
    assert places.source("eds", "a") == {"resource_api_version": "V3", "ads": {}}
    assert places.admin != places.configuration
