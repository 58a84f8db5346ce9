"""Each text field of each kind is known as secret or as public, and resources and findings show no secret field."""

from __future__ import annotations

import copy
import json
import typing
from collections.abc import Iterator, Mapping
from enum import Enum
from functools import cache
from pathlib import Path
from typing import Any

import attrs
import pytest

from meshd.config.documents.source import entry_of
from meshd.config.documents.text import is_hidden, without_secrets
from meshd.config.extensions.registry import KINDS
from meshd.config.kinds.fields import StringMatch
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.yaml.loader import Loader
from meshd.config.yaml.writer import to_yaml
from tests.support.builders.secrets import configuration, markers_in
from tests.support.features import needs_all_features

HEADER = {"name": "x-api-key"}
SECRET_FIELDS: Mapping[str, Mapping[str, str]] = {
    "AccessList.entries": {"by": "request.headers[x-customer]"},
    "Adapter.settings": {},
    "Condition.notValues": {"key": "request.headers[x-partner]"},
    "Condition.values": {"key": "request.headers[x-partner]"},
    "ConfigMap.data": {},
    "Entry.value": {"key": "api-key"},
    "Environment.defaultValue": {"name": "API_TOKEN"},
    "EnvoyExternalAuthorizationHttpProvider.includeAdditionalHeadersInCheck": {},
    "HTTPHeader.value": HEADER,
    "HTTPHeaderMatch.value": HEADER,
    "HTTPMatchRequest.headers": {},
    "HTTPMatchRequest.queryParams": {},
    "HTTPMatchRequest.withoutHeaders": {},
    "HTTPQueryParamMatch.value": HEADER,
    "Handler.params": {},
    "HeaderOperation.values": HEADER,
    "HeaderOperations.add": {},
    "HeaderOperations.set": {},
    "HttpHeader.value": {"name": "x-team"},
    "Instance.params": {},
    "Lightstep.accessToken": {},
    "LightstepTracingProvider.accessToken": {},
    "ListChecker.overrides": {},
    "Named.defaultValue": {"name": "API_TOKEN"},
    "Password.users": {},
    "ProxyConfig.environmentVariables": {},
    "ProxyConfig.proxyMetadata": {},
    "RequestHeader.defaultValue": HEADER,
    "RequestMatch.headers": {},
    "RequestMatch.queryParams": {},
    "RequestMatch.withoutHeaders": {},
    "Secret.data": {},
    "Secret.stringData": {},
    "SkyWalkingTracingProvider.accessToken": {},
}
"""The fields that can hold a secret, each with the other fields of its object that make it one."""
PUBLIC_FIELDS = {
    f"{line.split(':')[0]}.{field}"
    for line in Path(__file__).with_name("public_fields.txt").read_text().splitlines()
    if not line.startswith("#")
    for field in line.split()[1:]
}
URL = "https://ann:hushuserinfo@shop.test/a?token=hushquery"
VALUE = "<value>"


def text_shape(hint: Any) -> Any:
    """A value of this type with ``VALUE`` as its text; None if the type has no text of its own."""
    return next((shape for shape, record in shapes(hint, VALUE) if record is None), None)


def shapes(hint: Any, inner: Any) -> Iterator[tuple[Any, type | None]]:
    """Values of a type with ``inner`` in the place of each text or record, and the class of the record."""
    origin, arguments = typing.get_origin(hint), typing.get_args(hint)
    if hint is str:
        yield inner, None
    elif hint is Any:
        yield {"api-token": inner}, None
    elif hint is StringMatch:
        yield {"exact": inner}, None
    elif isinstance(hint, type) and attrs.has(hint):
        yield inner, hint
    elif origin is tuple:
        yield from (([shape], record) for shape, record in shapes(arguments[0], inner))
    elif isinstance(origin, type) and issubclass(origin, Mapping):
        key = "api-token" if arguments[0] is str else 80
        yield from (({key: shape}, record) for shape, record in shapes(arguments[1], inner))
    elif hasattr(hint, "__supertype__"):
        yield from shapes(hint.__supertype__, inner)
    elif not (isinstance(hint, type) and issubclass(hint, Enum)):
        for argument in arguments:
            yield from shapes(argument, inner)


def fields_of(record: type, parents: tuple[type, ...] = ()) -> Iterator[tuple[str, dict[str, Any]]]:
    """Each text field below a class, with an object that sets only this field."""
    hints = typing.get_type_hints(record)
    for field in attrs.fields(record):
        if field.metadata.get("derived"):
            continue
        name, key, hint = f"{record.__name__}.{field.name}", field.name.removesuffix("_"), hints[field.name]
        if (shape := text_shape(hint)) is not None:
            yield name, {**SECRET_FIELDS.get(name, {}), key: shape}
        for child in {child for _, child in shapes(hint, None) if child is not None} - {record, *parents}:
            for inner_name, inner in fields_of(child, (record, *parents)):
                yield inner_name, {key: next(shape for shape, each in shapes(hint, inner) if each is child)}


@cache
def all_fields() -> list[tuple[str, str]]:
    """The name of each field, and a resource as JSON for each place where it can be."""
    found = []
    for kind in KINDS:
        head = {"apiVersion": kind.api_version, "kind": kind.name, "metadata": {"name": "a"}}
        for name, body in fields_of(kind.resource):
            found.append((name, json.dumps(head | ({"spec": body} if kind.in_spec else body))))
    head = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "istio", "namespace": "istio-system"}}
    for name, body in fields_of(MeshConfig):
        found.append((name, json.dumps(head | {"data": {"mesh": to_yaml(body).replace(VALUE, f"'{VALUE}'")}})))
    return found


@needs_all_features
def test_each_text_field_is_known_as_secret_or_public() -> None:
    names = {name for name, _ in all_fields()}
    assert len(names) > 400
    assert names - PUBLIC_FIELDS == set(SECRET_FIELDS), "add a new field to SECRET_FIELDS or to public_fields.txt"
    assert names >= PUBLIC_FIELDS


def test_a_secret_field_is_hidden_and_cannot_be_stored_so() -> None:
    for name, text in all_fields():
        if name in SECRET_FIELDS:
            resource = json.loads(text.replace(VALUE, "hushfield"))
            original = copy.deepcopy(resource)
            shown = without_secrets(resource)
            assert not markers_in(json.dumps(shown)), name
            assert (is_hidden(shown), is_hidden(resource), resource) == (True, False, original), name


@pytest.mark.slow
def test_a_public_field_is_shown_but_not_the_credentials_of_a_url_in_it() -> None:
    hidden = set()
    for name, text in all_fields():
        assert not markers_in(json.dumps(without_secrets(json.loads(text.replace(VALUE, URL))))), name
        resource = json.loads(text.replace(VALUE, "plain").replace("api-token", "color"))
        if name in PUBLIC_FIELDS and without_secrets(resource) is not resource:
            hidden.add(name)
    # MeshConfig is a text, in which this path looks like a key.
    assert hidden == {"ClientTLSSettings.privateKey"}


@pytest.mark.parametrize(
    "value",
    [
        "hushfield",
        *(pytest.param(each, marks=pytest.mark.slow) for each in ("hush * % ( \\\\u0007", "hush" * 100, URL)),
    ],
    ids=["word", "invalid", "long", "url"],
)
def test_no_finding_quotes_a_secret(value: str) -> None:
    loader = Loader()
    leaks = []
    for name, text in all_fields():
        if name in SECRET_FIELDS or value == URL:
            for wrong in (text.replace(VALUE, value), text.replace(f'["{VALUE}"]', f'"{value}"')):
                for loaded in loader.load(wrong, "a.yaml"):
                    leaks += [f"{name}: {each}" for each in findings_of(loader, loaded) if markers_in(each)]
    assert not leaks, json.dumps(leaks, indent=1)


def findings_of(loader: Loader, loaded: Any) -> list[str]:
    return [str(finding) for finding in entry_of(loader, loaded).findings]


def test_a_resource_with_a_mask_is_invalid_in_every_source() -> None:
    loader = Loader()
    originals = [loaded.value for loaded in loader.load(configuration(), "a.yaml")]
    shown = [masked for value in originals if (masked := without_secrets(value)) is not value]
    assert len(shown) > 10
    for resource in shown:
        (loaded,) = loader.load(to_yaml(resource), "a.yaml")
        assert loaded.document is None, resource
        assert "hidden values" in loaded.problems[0].message
