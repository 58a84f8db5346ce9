"""Sidecar injection: which namespaces and pods get a sidecar, the version of its image, and the webhooks that inject it. Pure.

URLs of webhooks are checked by the rules of Go, which accept a lot: a single word, a URL without a host, an empty
text.

Source: Istio's ``analyzers/injection``, ``analyzers/webhook``, ``analyzers/externalcontrolplane`` and
``analyzers/util/in_mesh.go``.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

import attrs

from meshd.analysis.analyzers.context import AnalyzerContext, findings_of
from meshd.analysis.analyzers.istio.annotations import INJECT
from meshd.config.kinds.fields import Map, look_up
from meshd.config.kinds.kubernetes import ConfigMap
from meshd.config.kinds.networking.proxies import ProxyConfig
from meshd.config.kinds.problems import Level, Problem, error, warning
from meshd.config.kinds.registry import ADMISSION
from meshd.config.model.discovery.kubernetes import PROXY, KnownWorkload
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.findings import Finding
from meshd.config.model.hosts import is_ip
from meshd.config.yaml.document import Document, Path
from meshd.config.yaml.parser import parse

# Determines which pods have a sidecar, or will get one.

INJECTION: Final = "istio-injection"
"""Label of a namespace: ``enabled`` or ``disabled``."""
REVISION: Final = "istio.io/rev"
DATAPLANE_MODE: Final = "istio.io/dataplane-mode"
AMBIENT: Final = "ambient"

IGNORED_NAMESPACES: Final = frozenset({"kube-system", "kube-public", "kube-node-lease", "local-path-storage"})
"""Namespaces of Kubernetes itself, which never get sidecars."""


def in_mesh(known: KnownWorkload, facts: AnalyzerContext) -> bool:
    """Whether a workload has a sidecar.

    A workload that is not a pod (a WorkloadEntry, the ingress gateway) always counts as part of the mesh. If there
    are no Namespace resources, the future pods of a Deployment count too, because meshes outside clusters do not need
    Namespaces. A Pod that already exists without a sidecar does not count.
    """
    if known.document is None or known.document.kind == "WorkloadEntry" or known.has_proxy:
        return True
    for said in (known.labels.get(INJECT), known.annotations.get(INJECT)):
        if said is not None:
            return said == "true"
    namespace = facts.namespaces.get(known.namespace)
    if namespace is None:
        return not facts.namespaces and known.document.kind != "Pod"
    return namespace.labels.get(INJECTION) == "enabled"


def is_ambient(known: KnownWorkload) -> bool:
    """Whether a pod runs in ambient mode, without a sidecar."""
    return known.annotations.get("ambient.istio.io/redirection") == "enabled"


def is_ambient_namespace(namespace: Document | None) -> bool:
    """Whether the pods of a namespace run in ambient mode, without sidecars."""
    if namespace is None or namespace.labels.get(INJECTION) == "enabled" or namespace.labels.get(REVISION):
        return False
    return namespace.labels.get(DATAPLANE_MODE) == AMBIENT


# Kubernetes label selectors in plain data.


def matches(selector: Any, labels: Mapping[str, str]) -> bool:
    """Whether the selector matches the labels. No selector matches everything; an invalid selector matches nothing."""
    if selector is None:
        return True
    wanted = look_up(selector, "matchLabels") or Map()
    if not isinstance(wanted, Map) or any(labels.get(key) != value for key, value in wanted.items()):
        return False
    return all(_expression(each, labels) for each in expressions(selector))


def expressions(selector: Any) -> Iterator[Any]:
    """Its ``matchExpressions``."""
    listed = look_up(selector, "matchExpressions")
    yield from listed if isinstance(listed, tuple) else ()


def _expression(expression: Any, labels: Mapping[str, str]) -> bool:
    key, values = str(look_up(expression, "key")), look_up(expression, "values") or ()
    match look_up(expression, "operator"):
        case "In":
            return labels.get(key) in values if key in labels else False
        case "NotIn":
            return key not in labels or labels[key] not in values
        case "Exists":
            return key in labels
        case "DoesNotExist":
            return key not in labels
        case _:
            return False


# Checks whether a text is a valid URL by the rules of Go, which webhooks use.

_SCHEME: Final = re.compile(r"([a-zA-Z][a-zA-Z0-9+.\-]*):")
_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f]")
_HOST: Final = re.compile(r"[A-Za-z0-9\-_.~!$&'()*+,;=:\[\]<>\"\u0080-\U0010ffff]*")
_USER: Final = re.compile(r"[A-Za-z0-9\-._:~!$&'()*+,;=%@]*")
_BAD_ESCAPE: Final = re.compile(r"%(?![0-9a-fA-F]{2})")
_PORT: Final = re.compile(r"(:[0-9]*)?")


@attrs.frozen
class Url:
    """The result of reading a URL.

    ``host`` has no brackets and no port; it is "" if the URL has no host. ``wrong`` is the reason why the URL is
    invalid, or "".
    """

    host: str = ""
    wrong: str = ""


def read_url(text: str) -> Url:
    """The host of a URL."""
    if _CONTROL.search(text):
        return Url(wrong="it contains a control character")
    text = text.partition("#")[0]
    if text.startswith(":"):
        return Url(wrong="it has no scheme before the colon")
    scheme = _SCHEME.match(text)
    rest = (text[scheme.end() :] if scheme is not None else text).partition("?")[0]
    if not rest.startswith("/"):
        if scheme is None and ":" in rest.partition("/")[0]:
            return Url(wrong="it has no scheme, such as https://")
        return Url()
    if rest.startswith("//") and (scheme is not None or not rest.startswith("///")):
        authority, slash, path = rest[2:].partition("/")
        return (
            Url(wrong="its path contains an invalid escape sequence")
            if _BAD_ESCAPE.search(slash + path)
            else _host(authority)
        )
    return Url(wrong="its path contains an invalid escape sequence") if _BAD_ESCAPE.search(rest) else Url()


def _host(authority: str) -> Url:
    user, at, host = authority.rpartition("@")
    if at and not _USER.fullmatch(user):
        return Url(wrong="the user name before the @ is invalid")
    if host.startswith("["):
        address, bracket, port = host[1:].rpartition("]")
        if not bracket:
            return Url(wrong="a bracket is missing")
    else:
        address, colon, port = host.rpartition(":") if ":" in host else (host, "", "")
        port = colon + port
    if not _PORT.fullmatch(port):
        return Url(wrong=f'"{port[1:]}" is not a port')
    return Url(address) if _HOST.fullmatch(address) else Url(wrong="its host contains an invalid character")


# Checks Istio's webhooks: only one injects each pod, and its service exists.

INVALID_WEBHOOK = "IST0139"
BAD_ADDRESS = "IST0163"
ADDRESS_IS_NO_NAME = "IST0164"

_NAMESPACE_LABELS: Final[tuple[dict[str, str], ...]] = ({}, {INJECTION: "enabled"}, {INJECTION: "disabled"})
_OBJECT_LABELS: Final[tuple[dict[str, str], ...]] = (
    {},
    {"sidecar.istio.io/inject": "true"},
    {"sidecar.istio.io/inject": "false"},
)


def hooks(document: Document) -> Iterator[tuple[Path, Any]]:
    """The webhooks of a configuration, with their places."""
    listed = document.resource.get("webhooks")
    for index, hook in enumerate(listed if isinstance(listed, tuple) else ()):
        yield ("webhooks", index), hook


def injectors(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds pods that two webhooks would inject, and webhooks whose service does not exist."""
    documents = [
        document
        for document in facts.kind("MutatingWebhookConfiguration", ADMISSION)
        if _revisions(document)
        or any(str(look_up(hook, "name") or "").endswith("istio.io") for _, hook in hooks(document))
    ]
    every = [(document, path, hook) for document in documents for path, hook in hooks(document)]
    revisions = sorted({revision for document in documents for revision in _revisions(document)})
    overlaps: dict[int, set[tuple[str, ...]]] = {}
    for namespace in _with_revisions(_NAMESPACE_LABELS, revisions):
        for labels in _with_revisions(_OBJECT_LABELS, revisions):
            found = [
                index
                for index, (_, _, hook) in enumerate(every)
                if matches(look_up(hook, "namespaceSelector"), namespace)
                and matches(look_up(hook, "objectSelector"), labels)
            ]
            names = sorted({_named(every[index]) for index in found})
            for index in found if len(names) > 1 else ():
                others = tuple(name for name in names if name != _named(every[index]))
                overlaps.setdefault(index, set()).add(others)
    for index, (document, path, hook) in enumerate(every):
        yield from findings_of(document, _injector(facts, hook, path, sorted(overlaps.get(index, ()))))


def _named(entry: tuple[Document, Path, Any]) -> str:
    return f"{entry[0].name}/{look_up(entry[2], 'name')}"


def _injector(facts: AnalyzerContext, hook: Any, path: Path, overlaps: list[tuple[str, ...]]) -> Iterator[Problem]:
    for others in overlaps:
        message = f"this webhook selects the same pods as {', '.join(others)}, so they would be injected twice"
        yield error((*path, "name"), message, code=INVALID_WEBHOOK)
    service = look_up(hook, "clientConfig", "service")
    if service is not None:
        namespace, name = str(look_up(service, "namespace") or ""), str(look_up(service, "name") or "")
        if not facts.has("Service", "", namespace, name):
            message = f"there is no Service {namespace}/{name}, so this webhook does not work"
            yield error((*path, "clientConfig", "service"), message, code=INVALID_WEBHOOK)


def _with_revisions(labels: tuple[dict[str, str], ...], revisions: list[str]) -> Iterator[dict[str, str]]:
    yield from labels
    for revision in revisions:
        for each in labels:
            yield {**each, REVISION: revision}


def _revisions(document: Document) -> set[str]:
    """The revisions in a configuration."""
    found = {document.labels[REVISION]} if REVISION in document.labels else set()
    for _, hook in hooks(document):
        for field in ("namespaceSelector", "objectSelector"):
            selector = look_up(hook, field)
            exact = look_up(selector, "matchLabels", REVISION)
            if exact is not None:
                found.add(str(exact))
            for expression in expressions(selector):
                if look_up(expression, "key") == REVISION:
                    found.update(str(value) for value in look_up(expression, "values") or ())
    return found


def external_control_plane(facts: AnalyzerContext) -> Iterable[Finding]:
    """Checks the addresses at which a cluster reaches an external control plane."""
    for kind in ("ValidatingWebhookConfiguration", "MutatingWebhookConfiguration"):
        for document in facts.kind(kind, ADMISSION):
            if _is_istios(kind, document.name):
                for path, hook in hooks(document):
                    yield from findings_of(document, _address(hook, path))


def _is_istios(kind: str, name: str) -> bool:
    if kind == "MutatingWebhookConfiguration":
        return name.startswith("istio-sidecar-injector")
    return name == "istiod-default-validator" or name.startswith("istio-validator")


def _address(hook: Any, path: Path) -> Iterator[Problem]:
    url, name = look_up(hook, "clientConfig", "url"), look_up(hook, "name")
    if url is None:
        if look_up(hook, "clientConfig", "service") is None:
            yield warning((*path, "clientConfig"), f"the webhook {name} has no address", code=BAD_ADDRESS)
        return
    where: Path = (*path, "clientConfig", "url")
    read = read_url(str(url))
    if read.wrong:
        message = f'"{url}" of the webhook {name} is not a valid URL: {read.wrong}'
        yield warning(where, message, at_value=True, code=BAD_ADDRESS)
    elif is_ip(read.host):
        message = f"{read.host} is an IP address instead of a hostname, which is not suitable for production"
        yield Problem(ADDRESS_IS_NO_NAME, Level.INFO, where, f"the webhook {name}: {message}", at_value=True)


# Checks which namespaces and pods get a sidecar, and whether its image is current.

NOT_INJECTED = "IST0102"
MISSING_PROXY = "IST0103"
SEVERAL_LABELS = "IST0123"
AUTO_WITHOUT_INJECTION = "IST0146"
AUTO_IN_POD = "IST0147"
INJECTED_BY_DEFAULT = "IST0148"
IMAGE_MISMATCH = "IST0158"

ISTIO_SYSTEM: Final = "istio-system"
"""The namespace of the injector, which gets no sidecars itself."""
INJECTOR: Final = "istio-sidecar-injector"
"""Name of the ConfigMap with the settings of injection. The one of a revision has ``-REVISION`` at its end."""


def injection(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds contradictory or missing labels of namespaces, and pods without their sidecar."""
    by_default = {
        name: look_up_json(values, "sidecarInjectorWebhook", "enableNamespacesByDefault") is True
        for name, values in _injectors(facts)
    }
    injected: set[str] = set()
    for document in facts.kind("Namespace"):
        if document.name != ISTIO_SYSTEM:
            yield from findings_of(document, _namespace(document, by_default))
            if document.labels.get(INJECTION) == "enabled" and document.labels.get(DATAPLANE_MODE) != AMBIENT:
                injected.add(document.name)
    for known in facts.pods.pods:
        if known.namespace in injected and _lacks_proxy(known):
            assert known.document is not None
            message = "the pod has no sidecar, although its namespace uses injection: restart the pod"
            yield from findings_of(known.document, (warning(("metadata", "name"), message, code=MISSING_PROXY),))


def _namespace(document: Document, by_default: dict[str, bool]) -> Iterator[Problem]:
    labels = document.labels
    said = labels.get(INJECTION)
    present = [INJECTION] if said is not None else []
    if said is None or said == "enabled":
        present += [name for name in (REVISION, DATAPLANE_MODE) if name in labels]
    if len(present) > 1:
        listed = ", ".join(f"{name}={labels[name]}" for name in present)
        yield warning(
            ("metadata", "labels"),
            f"the namespace has several labels that control injection ({listed}): keep one",
            code=SEVERAL_LABELS,
        )
    if labels.get(DATAPLANE_MODE) == AMBIENT or said or REVISION in labels:
        return
    if by_default.get(_injector_name(labels.get(REVISION, ""))):
        message = "the namespace uses injection, because Istio is installed with enableNamespacesByDefault"
        yield Problem(INJECTED_BY_DEFAULT, Level.INFO, ("metadata", "name"), message)
        return
    message = (
        f"the namespace does not use injection: set the label {INJECTION}=enabled, or "
        f"{INJECTION}=disabled if it needs no sidecars"
    )
    yield Problem(NOT_INJECTED, Level.INFO, ("metadata", "name"), message)


def _lacks_proxy(known: KnownWorkload) -> bool:
    said = known.labels.get(INJECT, known.annotations.get(INJECT, ""))
    return said.lower() != "false" and not known.spec.get("hostNetwork") and not known.has_proxy


def _injectors(facts: AnalyzerContext) -> Iterator[tuple[str, Any]]:
    """The name and values of every ConfigMap with settings of injection."""
    for document in facts.all(ConfigMap):
        if document.name.startswith(INJECTOR):
            try:
                yield document.name, json.loads(document.resource.data.get("values", ""))
            except ValueError:
                yield document.name, None


def look_up_json(value: Any, *path: str) -> Any:
    """The value at a path of JSON; None if there is none."""
    for step in path:
        value = value.get(step) if isinstance(value, dict) else None
    return value


def _injector_name(revision: str) -> str:
    return INJECTOR if revision in {"", "default"} else f"{INJECTOR}-{revision}"


def images(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds namespaces whose pods run another proxy image than the current one."""
    wanted = {name: _image(values) for name, values in _injectors(facts)}
    if not wanted:
        return
    outdated: dict[str, list[str]] = {}
    for known in facts.pods.pods:
        namespace = facts.namespaces.get(known.namespace)
        if namespace is None or known.annotations.get("sidecar.istio.io/proxyImage"):
            continue
        revision = namespace.labels.get(REVISION)
        if revision is None and namespace.labels.get(INJECTION) != "enabled":
            continue
        image = wanted.get(_injector_name(revision or ""))
        if image is None:
            continue
        good = {image, f"{image}-{_image_type(facts, known)}"}
        running = [
            each.get("image") for each in (*known.containers, *known.init_containers) if each.get("name") == PROXY
        ]
        if any(each not in good for each in running):
            outdated.setdefault(known.namespace, []).append(known.name)
    for name, pods in sorted(outdated.items()):
        message = f"these pods run an outdated proxy image: {', '.join(sorted(pods))}; restart them"
        yield from findings_of(facts.namespaces[name], (warning(("metadata", "name"), message, code=IMAGE_MISMATCH),))


def _image(values: Any) -> str:
    image = str(look_up_json(values, "global", "proxy", "image") or "")
    if "/" in image:
        return image
    hub, tag = look_up_json(values, "global", "hub") or "", look_up_json(values, "global", "tag") or ""
    return f"{hub}/{image}:{tag}"


def _image_type(facts: AnalyzerContext, known: KnownWorkload) -> str:
    """The image type, such as ``distroless``.

    It comes from the pod's annotation, else from the most specific ProxyConfig, else from MeshConfig.
    """
    image = facts.mesh.config.defaultConfig.image
    said = [(-1, image.imageType if image is not None else "")]
    for document in facts.all(ProxyConfig):
        config: ProxyConfig = document.resource
        if config.image is None or document.namespace not in {known.namespace, facts.mesh.root_namespace}:
            continue
        selector = config.selector.matchLabels if config.selector is not None else {}
        if selects(selector.items(), known.labels):
            rank = 2 if selector else int(document.namespace == known.namespace)
            said.append((rank, config.image.imageType))
    own = parse(known.annotations.get("proxy.istio.io/config", "")).trees
    said += [(3, str(look_up_json(tree.value, "image", "imageType") or "")) for tree in own]
    _, nearest = max((each for each in said if each[1]), key=lambda each: each[0], default=(0, ""))
    return "" if nearest == "default" else nearest


def automatic_images(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds pods with ``image: auto`` that no injection replaces."""
    injectors = [
        hook
        for document in facts.kind("MutatingWebhookConfiguration", ADMISSION)
        for _, hook in hooks(document)
        if str(look_up(hook, "name") or "").endswith("istio.io")
    ]
    for known in facts.pods.everything:
        document = known.document
        index = next((at for at, each in enumerate(known.containers) if _is_automatic(each)), None)
        if document is None or index is None:
            continue
        path = (*known.path, "containers", index, "image")
        if document.kind == "Pod":
            message = (
                'injection did not replace the image "auto", so the pod cannot run: repair injection, then '
                "create the pod again"
            )
            yield from findings_of(document, (error(path, message, code=AUTO_IN_POD),))
        elif document.kind == "Deployment":
            namespace = facts.namespaces.get(known.namespace)
            labels = namespace.labels if namespace is not None else {}
            if not any(
                matches(look_up(hook, "namespaceSelector"), labels)
                and matches(look_up(hook, "objectSelector"), known.labels)
                for hook in injectors
            ):
                message = 'injection would replace the image "auto", but no webhook of Istio selects these pods'
                problem = warning(path, message, at_value=True, code=AUTO_WITHOUT_INJECTION)
                yield from findings_of(document, (problem,))


def _is_automatic(container: Mapping[str, Any]) -> bool:
    return (container.get("name"), container.get("image")) == (PROXY, "auto")
