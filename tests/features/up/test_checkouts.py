"""Which lines may need the port that they have in another checkout."""

import pytest

from meshd.features.up.checkouts import UsedPort
from meshd.features.up.procfile import Entry


def used(command: str, *variables: str) -> UsedPort:
    return UsedPort("/main", "cache", command, "127.0.0.1", 6379, variables)


@pytest.mark.parametrize(
    ("other", "command", "environ", "verdict"),
    [
        (used("redis --port 6379"), "redis --port 6379", {}, "named"),
        (used("redis"), "redis -p6379", {}, "named"),
        (used("redis -p $P", "P"), "redis -p $P", {"P": "6379"}, "named"),
        (used("redis -p ${P:-6379}"), "redis -p ${P:-6379}", {}, "named"),
        (used("redis"), "redis", {}, "possible"),
        (used("redis"), "redis --save ''", {}, "possible"),
        # A new checkout often lacks the .env file.
        (used("redis", "URL"), "redis", {}, "possible"),
        (used("redis -p ${P:-6379}", "P"), "redis -p ${P:-6379}", {"P": "6380"}, "free"),
        (used("redis", "P"), "redis", {"P": "16379"}, "free"),
        (used("redis"), "redis --port $PORT # not 6379", {"PORT": "21000"}, "free"),
        (used("redis --port 6379"), "redis --port 6380", {}, "free"),
        (used("redis"), "docker compose up cache", {}, "free"),
    ],
)
def test_a_line_beside_the_same_line_of_another_checkout(other, command, environ, verdict):
    possible = "possible" if other.may_be_needed_by(command, environ) else "free"
    assert ("named" if other.is_named_by(command, environ) else possible) == verdict


def test_the_error_shows_the_change():
    problem = used("redis --port 6379", "REDIS_URL").problem(Entry("cache", "redis --port 6379"))
    assert "`cache: redis --port $PORT`" in problem
    assert "${MESH_CACHE_PORT} for 6379 (REDIS_URL)" in problem
    assert "/main" in problem
