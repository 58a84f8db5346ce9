"""Converts the requests and limits of a container. Pure.

The chart adds its defaults to the values. Where that would put a request above its limit, the values replace the
default too, by the rule of sidecar injection.
"""

from __future__ import annotations

from typing import Any, Final

from meshd.config.kinds.containers import (
    DEFAULT_RESOURCES,
    Resources,
    override_resources,
    parse_quantity,
    requests_above_limit,
)
from meshd.errors import ConfigError
from meshd.features.mixer.migration.operator.fields import Field, without_empty
from meshd.features.mixer.migration.results import ConversionEffect

CONTROL_RESOURCES: Final[Resources] = {"requests": {"cpu": "100m", "memory": "256Mi"}, "limits": {}}
"""The chart's defaults for the control plane."""
_GROUPS: Final = ("requests", "limits")


def convert_resources(defaults: Resources, *places: Field) -> dict[str, Any]:
    """The values for a container that has these defaults in the chart. Earlier places have priority."""
    fields = {group: _take_group(group, places) for group in _GROUPS}
    own = {group: _read_quantities(fields[group]) for group in _GROUPS}
    for name in requests_above_limit(own):
        request, limit = fields["requests"][name], fields["limits"][name]
        owner = "the" if request.is_written else "the profile's"
        raise limit.error(f"the limit is below {owner} request of {request.value}: change one of them")
    effective = override_resources(defaults, own)
    values = {}
    for group, quantities in effective.items():
        _report_nulls(*places, *(place[group] for place in places))
        _report_nulls(*(field for name, field in fields[group].items() if name in quantities))
        changed = {name: amount for name, amount in quantities.items() if amount != defaults[group].get(name)}
        values[group] = own[group] | changed
    return without_empty(values)


def convert_sidecar_resources(place: Field) -> dict[str, Any]:
    """The values for sidecars. Only for them does a null remove one of the chart's defaults."""
    defaults, nulls = {}, {}
    for group, quantities in DEFAULT_RESOURCES.items():
        nulls[group] = {name: None for name in quantities if place[group][name].is_null}
        defaults[group] = {name: amount for name, amount in quantities.items() if name not in nulls[group]}
    values = convert_resources(defaults, place)
    return without_empty({group: values.get(group, {}) | nulls[group] for group in _GROUPS})


def _take_group(group: str, places: tuple[Field, ...]) -> dict[str, Field]:
    """The field that decides each request, or each limit."""
    fields: dict[str, Field] = {}
    for place in places:
        names = place[group].take(dict) or ()
        if place.is_null or place[group].is_null:
            continue
        for name in names:
            fields.setdefault(name, place[group][name])
    return fields


def _read_quantities(fields: dict[str, Field]) -> dict[str, Any]:
    quantities = {}
    for name, field in fields.items():
        if field.is_set and not field.is_null:
            try:
                parse_quantity(field.value)
            except ConfigError as error:
                raise field.error(error.message) from error
            quantities[name] = field.value
    return quantities


def _report_nulls(*fields: Field) -> None:
    for field in fields:
        if field.is_null:
            field.remark(
                ConversionEffect.LOST, "left out: the container still gets a value, so set your own instead of null"
            )
