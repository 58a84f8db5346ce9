"""Rate limits of EnvoyFilters that are never enabled. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Final

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, finding_of
from meshd.config.kinds.problems import Level
from meshd.config.kinds.registry import NETWORKING
from meshd.config.model.codes import Code
from meshd.config.model.findings import Finding
from meshd.config.model.patches.effects import DISABLED, HttpTranslator, Insertion, RouteSetting

if TYPE_CHECKING:
    from meshd.config.model.patches.translation import TranslatedPatch

NEVER_ENABLED: Final = Code(
    "MD0266",
    "LimitNeverEnabled",
    Level.WARNING,
    "A rate limit of an EnvoyFilter refuses no request. As in Envoy, a local limit needs a token bucket, "
    "`filter_enabled` and `filter_enforced`. A descriptor, and a global limit, need actions in `rate_limits`.",
    "Add the field that the message names.",
)


@analyzer("meshd.FilterLimits", "the rate limits of EnvoyFilters are enabled", NEVER_ENABLED)
def idle_limits(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds limits in filters and in the settings of routes."""
    if not context.mesh.envoy_filters:
        return
    documents = {str(each.key): each for each in context.kind("EnvoyFilter", NETWORKING)}
    for patch in (patch for resource in context.mesh.envoy_filters for patch in resource.patches):
        if reason := idle_reason(patch):
            problem = NEVER_ENABLED.problem(
                (*patch.patch.path, "patch", "value"), f"this limit refuses no request: {reason}"
            )
            yield finding_of(documents[patch.patch.resource], problem)


def idle_reason(patch: TranslatedPatch) -> str:
    """Why the limit of a patch is not enabled at any proxy; "" if it may be."""
    return next(
        filter(None, (translator.idle_reason(settings) for translator, settings in _filter_settings(patch))), ""
    )


def _filter_settings(patch: TranslatedPatch) -> Iterator[tuple[HttpTranslator, object]]:
    for effect in patch.effects:
        if (
            isinstance(effect, Insertion | RouteSetting)
            and effect.translator
            and effect.settings not in (None, DISABLED)
        ):
            yield effect.translator, effect.settings
