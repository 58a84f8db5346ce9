"""A real nginx judges generated Ingresses. A difference needs a finding, and must not open what nginx refuses.

A failure names its seed and its site. ``generate(SEED)`` in ``nginx/generator.py`` repeats that configuration.
"""

from __future__ import annotations

import re

import pytest

from meshd.features.nginx.filters.variables import FAMILIES, VARIABLES
from meshd.features.nginx.model.support import ANNOTATIONS, DIRECTIVES, Support
from meshd.protocol.snapshot.nginx import CONSTANTS
from tests.features.nginx.interop.comparison import Report, compare
from tests.features.nginx.interop.generator import SITES, generate
from tests.support.seeds import more_ranges, range_id

pytestmark = pytest.mark.slow

NOT_GENERATED = {
    "Lua code of the controller carries them out, and not nginx": (
        r"canary.*|affinity.*|session-cookie-.*|from-to-www-redirect|ssl-passthrough"
    ),
    "they change a handshake, and no request": r"proxy-ssl-.*|ssl-ciphers",
    "they change the names of a host or a connection header, and no request": r"server-alias|connection-proxy-header",
}


async def check(seeds, home) -> Report:
    report = Report()
    for seed in seeds:
        await compare(generate(seed), home, report, f"seed {seed}")
    assert not report.differences, "\n".join(report.differences[:20])
    return report


@pytest.mark.parametrize("count", [50, pytest.param(200, marks=pytest.mark.long)])
async def test_the_first_configurations(tmp_path, count: int) -> None:
    report = await check(range(count // SITES), tmp_path)
    assert report.compared > 4 * report.excused
    assert report.requests > 20 * report.malformed


@pytest.mark.long
@pytest.mark.parametrize("seeds", [range(5000, 5020), *more_ranges(20)], ids=range_id)
async def test_more_configurations(tmp_path, seeds: range) -> None:
    report = await check(seeds, tmp_path)
    # Findings excuse about a sixth of the hosts, and up to a fifth in one part.
    assert report.compared > 3 * report.excused


def test_the_generator_produces_all_that_is_carried_out() -> None:
    def carried_out(table) -> set[str]:
        return {name for name, entry in table.items() if entry.support in (Support.ENFORCED, Support.CARRIED_OUT)}

    clusters = [generate(seed) for seed in range(40)]
    annotations = [each.annotations for cluster in clusters for site in cluster.sites for each in site.ingresses]
    text = "\n".join(value for each in (*annotations, *(each.settings for each in clusters)) for value in each.values())
    assert not carried_out(DIRECTIVES) - set(re.findall(r"(?:^|[;{}\n])\s*(\w+)", text))
    variables = set(re.findall(r"\$\{?(\w+)", text))
    assert not {*VARIABLES, *CONSTANTS} - variables
    assert not [prefix for prefix in FAMILIES if not any(each.startswith(prefix) for each in variables)]
    missing = carried_out(ANNOTATIONS) - {name for each in annotations for name in each}
    assert not [name for name in missing if not re.fullmatch("|".join(NOT_GENERATED.values()), name)]
