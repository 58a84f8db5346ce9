"""``meshd publish`` names the same protected pages as a dry run of the gateway."""

from __future__ import annotations

import random
from contextlib import suppress

import pytest

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.explain.hops import explain
from meshd.analysis.explain.request import ExplainRequest
from meshd.config.documents.passwords import includes_path, paths_overlap
from meshd.errors import MeshdError
from tests.support.builders.documents import documents
from tests.support.builders.sites import Store
from tests.support.seeds import more_seeds

PATHS = ("", "/api", "/api/admin", "/admin", "/admin/api", "/api/api")


def random_store(rng):
    store = Store(has_starter=rng.random() < 0.3)
    for _ in range(6):
        path = rng.choice(PATHS[:3])
        site = f"http://{rng.choice(['a.test', 'b.test', 'c.test'])}{path}"
        protected = rng.sample([each for each in PATHS if paths_overlap(each, path)], rng.choice([0, 0, 1, 2]))
        options = {"strip_prefix": bool(path) and rng.random() < 0.5, "drops_password": rng.random() < 0.15}
        with suppress(MeshdError):
            store.publish(rng.choice(["shop", "blog"]), site, *protected, force=True, **options)
    return store


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, 17, 29, 83, *more_seeds()])
def test_the_listed_paths_are_those_that_need_a_password(seed):
    store = random_store(random.Random(seed))
    config = MeshConfiguration.of(documents(store.text()))
    rows = store.listed()
    for host in {row["host"] for row in rows}:
        for path in PATHS:
            sites = [row for row in rows if row["host"] == host and includes_path(row["path"].rstrip("/"), path)]
            if sites:
                listed = max(sites, key=lambda row: len(row["path"]))["password"].split()
                request = ExplainRequest(url=f"http://{host}{path}/page", through="ingressgateway", mode="gateway")
                is_listed = any(includes_path(each.rstrip("/"), path) for each in listed)
                assert is_listed == (explain(config, request).status == 401), f"{host}{path}\n{rows}"
