"""Istio's webhooks: only one injects each pod, its service exists, and it replaces the image "auto". Pure.

URLs of webhooks are checked by the rules of Go, which accept a lot: a single word, a URL without a host, an empty
text.

Source: Istio's ``analyzers/webhook``, ``analyzers/externalcontrolplane`` and ``analyzers/injection``.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

import attrs

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, finding_of, findings_of, for_each
from meshd.analysis.analyzers.istio.annotations import INJECT
from meshd.config.kinds.fields import Map, look_up, look_up_list
from meshd.config.kinds.gateway_api.references import LabelSelectorRequirement
from meshd.config.kinds.problems import ANY_RESOURCE, Level, Problem, with_paths
from meshd.config.kinds.registry import ADMISSION
from meshd.config.model.codes import Code
from meshd.config.model.discovery.kubernetes import PROXY
from meshd.config.model.findings import Finding
from meshd.config.model.hosts import is_ip
from meshd.config.model.injection import INJECTION_LABEL, REVISION
from meshd.config.yaml.document import Document, Path

INVALID_WEBHOOK: Final = Code(
    "IST0139",
    "InvalidWebhook",
    Level.ERROR,
    "An Istio webhook selects the same pods as another one, or its service does not exist.",
    "Correct its selectors or its service. Remove webhooks of deleted revisions.",
)
AUTO_WITHOUT_INJECTION: Final = Code(
    "IST0146",
    "ImageAutoWithoutInjectionWarning",
    Level.WARNING,
    "A Deployment relies on injection to set the proxy image, but no Istio webhook selects its pods.",
    "Label its namespace or its pods for injection.",
)
AUTO_IN_POD: Final = Code(
    "IST0147",
    "ImageAutoWithoutInjectionError",
    Level.ERROR,
    'A pod still has the image "auto", which injection should have replaced.',
    "Fix the webhook, then recreate the pod.",
)
BAD_ADDRESS: Final = Code(
    "IST0163",
    "InvalidExternalControlPlaneConfig",
    Level.WARNING,
    "A webhook of an external control plane has no address, or its address is not a valid URL.",
    "Correct clientConfig.url.",
)
ADDRESS_NOT_HOSTNAME: Final = Code(
    "IST0164",
    "ExternalControlPlaneAddressIsNotAHostname",
    Level.INFO,
    "A webhook of an external control plane has an IP address instead of a hostname.",
    "Give the control plane a hostname.",
)


def selector_matches(selector: Any, labels: Mapping[str, str]) -> bool:
    """Whether the selector matches the labels. No selector matches everything; an invalid selector matches nothing."""
    if selector is None:
        return True
    required = look_up(selector, "matchLabels") or Map()
    if not isinstance(required, Map) or any(labels.get(key) != value for key, value in required.items()):
        return False
    return all(_expression_matches(each, labels) for each in look_up_list(selector, "matchExpressions"))


def _selects_pod(hook: Any, namespace_labels: Mapping[str, str], labels: Mapping[str, str]) -> bool:
    in_namespace = selector_matches(look_up(hook, "namespaceSelector"), namespace_labels)
    return in_namespace and selector_matches(look_up(hook, "objectSelector"), labels)


def _expression_matches(expression: Any, labels: Mapping[str, str]) -> bool:
    key, values = str(look_up(expression, "key")), look_up(expression, "values") or ()
    return LabelSelectorRequirement(key, str(look_up(expression, "operator")), values).matches(labels)


_SCHEME: Final = re.compile(r"([a-zA-Z][a-zA-Z0-9+.\-]*):")
_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f]")
_HOST: Final = re.compile(r"[A-Za-z0-9\-_.~!$&'()*+,;=:\[\]<>\"\u0080-\U0010ffff]*")
_USER: Final = re.compile(r"[A-Za-z0-9\-._:~!$&'()*+,;=%@]*")
_BAD_ESCAPE: Final = re.compile(r"%(?![0-9a-fA-F]{2})")
_PORT: Final = re.compile(r"(:[0-9]*)?")


@attrs.frozen
class Url:
    """The result of reading a URL.

    ``host`` has no brackets and no port; it is "" if the URL has no host. ``error`` is the reason why the URL is
    invalid, or "".
    """

    host: str = ""
    error: str = ""


def parse_url(text: str) -> Url:
    """The host of a URL."""
    if _CONTROL.search(text):
        return Url(error="it contains a control character")
    text = text.partition("#")[0]
    if text.startswith(":"):
        return Url(error="it has no scheme before the colon")
    scheme = _SCHEME.match(text)
    location = (text[scheme.end() :] if scheme is not None else text).partition("?")[0]
    if not location.startswith("/"):
        if scheme is None and ":" in location.partition("/")[0]:
            return Url(error="it has no scheme, such as https://")
        return Url()
    has_authority = location.startswith("//") and (scheme is not None or not location.startswith("///"))
    authority, _, path = location[2:].partition("/") if has_authority else ("", "", location)
    if _BAD_ESCAPE.search(path):
        return Url(error="its path contains an invalid escape sequence")
    return _parse_authority(authority)


def _parse_authority(authority: str) -> Url:
    user, at, host = authority.rpartition("@")
    if at and not _USER.fullmatch(user):
        return Url(error="the user name before the @ is invalid")
    if host.startswith("["):
        address, bracket, port = host[1:].rpartition("]")
        if not bracket:
            return Url(error="a bracket is missing")
    else:
        address, colon, port = host.rpartition(":") if ":" in host else (host, "", "")
        port = colon + port
    if not _PORT.fullmatch(port):
        return Url(error=f'"{port[1:]}" is not a port')
    return Url(address) if _HOST.fullmatch(address) else Url(error="its host contains an invalid character")


_NAMESPACE_LABELS: Final[tuple[dict[str, str], ...]] = ({}, {INJECTION_LABEL: "enabled"}, {INJECTION_LABEL: "disabled"})
_OBJECT_LABELS: Final[tuple[dict[str, str], ...]] = (
    {},
    {INJECT: "true"},
    {INJECT: "false"},
)


def webhooks_of(document: Document) -> Iterator[tuple[Path, Any]]:
    """The webhooks of a configuration, with their paths."""
    return with_paths(look_up_list(document.resource.get("webhooks")), "webhooks")


@analyzer(
    "webhook.Analyzer",
    "no pod is injected by two webhooks, and the service of each webhook exists",
    INVALID_WEBHOOK,
    files_only="it checks Istio's webhooks, which a control plane does not read",
)
def check_injectors(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds pods that two webhooks would inject, and webhooks whose service does not exist."""
    documents = [
        document
        for document in context.kind("MutatingWebhookConfiguration", ADMISSION)
        if _revisions(document)
        or any(str(look_up(hook, "name") or "").endswith("istio.io") for _, hook in webhooks_of(document))
    ]
    webhooks = [(document, path, hook) for document in documents for path, hook in webhooks_of(document)]
    full_names = [f"{document.name}/{look_up(hook, 'name')}" for document, _, hook in webhooks]
    revisions = sorted({revision for document in documents for revision in _revisions(document)})
    overlaps: dict[int, set[tuple[str, ...]]] = {}
    for namespace in _with_revisions(_NAMESPACE_LABELS, revisions):
        for labels in _with_revisions(_OBJECT_LABELS, revisions):
            matching = [index for index, (_, _, hook) in enumerate(webhooks) if _selects_pod(hook, namespace, labels)]
            names = sorted({full_names[index] for index in matching})
            for index in matching if len(names) > 1 else ():
                others = tuple(name for name in names if name != full_names[index])
                overlaps.setdefault(index, set()).add(others)
    for index, (document, path, hook) in enumerate(webhooks):
        yield from findings_of(document, _check_injector(context, hook, path, sorted(overlaps.get(index, ()))))


def _check_injector(
    context: AnalyzerContext, hook: Any, path: Path, overlaps: list[tuple[str, ...]]
) -> Iterator[Problem]:
    for others in overlaps:
        message = f"this webhook selects the same pods as {', '.join(others)}, so they would be injected twice"
        yield INVALID_WEBHOOK.problem((*path, "name"), message, at_value=True)
    service = look_up(hook, "clientConfig", "service")
    if service is not None:
        namespace, name = str(look_up(service, "namespace") or ""), str(look_up(service, "name") or "")
        if not context.has("Service", "", namespace, name):
            message = f"there is no Service {namespace}/{name}, so this webhook does not work"
            yield INVALID_WEBHOOK.problem(
                (*path, "clientConfig", "service"), message, at_value=True, missing=ANY_RESOURCE
            )


def _with_revisions(labels: tuple[dict[str, str], ...], revisions: list[str]) -> Iterator[dict[str, str]]:
    yield from labels
    for revision in revisions:
        for each in labels:
            yield {**each, REVISION: revision}


def _revisions(document: Document) -> set[str]:
    revisions = {document.labels[REVISION]} if REVISION in document.labels else set()
    for _, hook in webhooks_of(document):
        for field in ("namespaceSelector", "objectSelector"):
            selector = look_up(hook, field)
            exact = look_up(selector, "matchLabels", REVISION)
            if exact is not None:
                revisions.add(str(exact))
            for expression in look_up_list(selector, "matchExpressions"):
                if look_up(expression, "key") == REVISION:
                    revisions.update(str(value) for value in look_up(expression, "values") or ())
    return revisions


@analyzer(
    "externalcontrolplane.ExternalControlPlaneAnalyzer",
    "webhooks of an external control plane have an address",
    BAD_ADDRESS,
    ADDRESS_NOT_HOSTNAME,
)
@for_each("ValidatingWebhookConfiguration", "MutatingWebhookConfiguration")
def check_external_control_plane(_context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Checks the addresses at which a cluster reaches an external control plane."""
    if _is_istio_webhook(document.kind, document.name):
        for path, hook in webhooks_of(document):
            yield from _check_address(hook, path)


def _is_istio_webhook(kind: str, name: str) -> bool:
    if kind == "MutatingWebhookConfiguration":
        return name.startswith("istio-sidecar-injector")
    return name == "istiod-default-validator" or name.startswith("istio-validator")


def _check_address(hook: Any, path: Path) -> Iterator[Problem]:
    url, name = look_up(hook, "clientConfig", "url"), look_up(hook, "name")
    if url is None:
        if look_up(hook, "clientConfig", "service") is None:
            yield BAD_ADDRESS.problem((*path, "clientConfig"), f"the webhook {name} has no address")
        return
    url_path: Path = (*path, "clientConfig", "url")
    parsed = parse_url(str(url))
    if parsed.error:
        message = f'"{url}" of the webhook {name} is not a valid URL: {parsed.error}'
        yield BAD_ADDRESS.problem(url_path, message, at_value=True)
    elif is_ip(parsed.host):
        message = f"{parsed.host} is an IP address instead of a hostname, which is not suitable for production"
        yield ADDRESS_NOT_HOSTNAME.problem(url_path, f"the webhook {name}: {message}", at_value=True)


@analyzer(
    "injection.ImageAutoAnalyzer",
    'injection replaces the image "auto"',
    AUTO_WITHOUT_INJECTION,
    AUTO_IN_POD,
    delayed=True,
)
def check_auto_images(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds pods with ``image: auto`` that no injection replaces."""
    injectors = [
        hook
        for document in context.kind("MutatingWebhookConfiguration", ADMISSION)
        for _, hook in webhooks_of(document)
        if str(look_up(hook, "name") or "").endswith("istio.io")
    ]
    for workload in context.pods.everything:
        document = workload.document
        index = next((at for at, each in enumerate(workload.containers) if _has_auto_image(each)), None)
        if document is None or index is None:
            continue
        path = (*workload.path, "containers", index, "image")
        if document.kind == "Pod":
            message = (
                'injection did not replace the image "auto", so the pod cannot run: fix injection, '
                "then recreate the pod"
            )
            yield finding_of(document, AUTO_IN_POD.problem(path, message, at_value=True))
        elif document.kind == "Deployment":
            namespace = context.namespaces.get(workload.namespace)
            labels = namespace.labels if namespace is not None else {}
            if not any(_selects_pod(hook, labels, workload.labels) for hook in injectors):
                message = 'injection would replace the image "auto", but no Istio webhook selects these pods'
                yield finding_of(
                    document, AUTO_WITHOUT_INJECTION.problem(path, message, at_value=True, missing=ANY_RESOURCE)
                )


def _has_auto_image(container: Mapping[str, Any]) -> bool:
    return (container.get("name"), container.get("image")) == (PROXY, "auto")
