"""A planned change shares the analysis of the running mesh, and leaves no trace in it."""

from __future__ import annotations

from datetime import UTC, datetime
from random import Random

import pytest

from meshd.analysis.analyzers.incremental import IncrementalAnalysis
from meshd.app.control.changes import findings_of_change
from meshd.config.documents.source import read_entries
from meshd.config.model.mesh import MeshBuilder
from tests.analysis.analyzers.certificates import TIME, gateway, secret
from tests.support.builders.documents import LOADER, documents
from tests.support.builders.pki import DAY
from tests.support.builders.random_mesh import random_resource


def test_an_expired_certificate_refuses_no_plan_and_stays_a_finding() -> None:
    old_secret, server = (*documents(secret(end=-DAY)),), (*documents(gateway()),)
    before, after = (*old_secret, *server), (*documents(secret(end=-2 * DAY)), *server)
    analysis = IncrementalAnalysis()
    found = analysis.update(before, TIME)
    assert any("has expired" in each.message for each in found)
    assert findings_of_change(analysis.plan(before, after), before, after) == ()
    assert analysis.update(before, TIME) == found


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 12))])
def test_plans_and_updates_agree_with_a_new_analysis(seed: int) -> None:
    random, builder, now, present = Random(seed), MeshBuilder(), datetime(2030, 1, 1, tzinfo=UTC), {}
    analysis = IncrementalAnalysis(copy_builder=builder.copy)
    for _ in range(12):
        entries = (each for _ in range(2) for each in read_entries(LOADER, random_resource(random, 0.15), "a.yaml"))
        planned = present | {each.key: each.document for each in entries if each.document}
        if random.random() < 0.3:
            planned.pop(random.choice(list(planned)))
        before, after = tuple(present.values()), tuple(planned.values())
        if random.random() < 0.7:
            assert analysis.update(before, now, builder.build(before)) == IncrementalAnalysis().update(before, now)
        result = analysis.plan(before, after)
        assert result[:2] == tuple(IncrementalAnalysis().update(each) for each in (before, after))
        present = planned if random.random() < 0.8 else present
