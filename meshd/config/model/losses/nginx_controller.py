"""The losses of the ConfigMap of ingress-nginx, whose settings apply to all Ingresses of the class. Pure.

Source: ingress-nginx's ``docs/user-guide/nginx-configuration/configmap.md``.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from meshd.config.kinds.kubernetes import ConfigMap
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.model.losses.ingress import Reach, reaches
from meshd.config.model.losses.loss import Loss
from meshd.config.yaml.document import Document
from meshd.text import printable

INSTEAD: Final = "a policy for the gateway"

_NAMES: Final = re.compile(
    r"(?:.+-)?(?:ingress-nginx|nginx-ingress)(?:-.+)?-controller|ingress-nginx|nginx-configuration"
    r"|nginx-load-balancer-(?:microk8s-)?conf"
)
_RELEASE_NAMESPACE: Final = "meta.helm.sh/release-namespace"
_PROTECTING: Final = re.compile(
    r"global-auth-url|\w+-source-range|block-[\w-]+|enable-(?:modsecurity|owasp-modsecurity-crs)|\w+-snippet|plugins"
    r"|bind-address"
)
_UNNECESSARY: Final = re.compile(
    r"allow-snippet-annotations|annotations-risk-level|strict-validate-path-type|(?:max-)?worker-.+|.+-hash-\w+-size"
    r"|reuse-port|enable-multi-accept|lua-shared-dicts"
)
"""Settings that only concern the processes of the controller."""


def is_of_controller(name: str, labels: Mapping[str, str]) -> bool:
    """Whether an object has a usual name or the label of ingress-nginx."""
    return labels.get("app.kubernetes.io/name") == "ingress-nginx" or _NAMES.fullmatch(name) is not None


def protecting_keys(data: Mapping[str, str]) -> list[str]:
    """The settings that could refuse a request. Their values have the same meaning as in annotations."""
    prefix = "nginx.ingress.kubernetes.io/"
    found = reaches({prefix + key: value for key, value in data.items() if _PROTECTING.fullmatch(key)})
    return [name.removeprefix(prefix) for name, reach in found if reach is not Reach.NOTHING]


def controller_losses(
    maps: Iterable[Document], ingresses: Iterable[Document], config: MeshConfig
) -> Iterator[tuple[Document, tuple[Loss, ...]]]:
    """The ConfigMaps of the controller with their losses. ``ingresses`` also has the IngressClasses."""
    nginx = config.ingressNginx
    assert nginx is not None
    # A tenant must not close the Ingresses of all others. It can give any name and label to its ConfigMaps and pods,
    # so only the mesh's settings and the IngressClass, which belongs to no namespace, name the trusted namespaces.
    classes = (each for each in ingresses if (each.kind, each.name) == ("IngressClass", nginx.className))
    trusted = {config.rootNamespace, *nginx.controllerNamespaces, *nginx.gatewayNamespaces}
    trusted.update(each.annotations[_RELEASE_NAMESPACE] for each in classes if _RELEASE_NAMESPACE in each.annotations)
    for each in maps:
        if isinstance(each.resource, ConfigMap) and is_of_controller(each.name, each.labels):
            yield each, tuple(_losses(each.resource.data, counts=each.namespace in trusted))


def _losses(data: Mapping[str, str], *, counts: bool) -> Iterator[Loss]:
    protecting = protecting_keys(data)
    for key in protecting:
        what = f"the setting {key} of ingress-nginx"
        what += (
            "" if counts else ", which closes no Ingress because ingressNginx.controllerNamespaces lacks this namespace"
        )
        yield Loss(("data", key), what, protects=counts, instead=INSTEAD)
    rest = sorted(key for key in data.keys() - protecting if data[key].strip() and not _UNNECESSARY.fullmatch(key))
    if rest and counts:
        what = f"this configuration of ingress-nginx ({printable(', '.join(rest))})"
        yield Loss(("data", rest[0]), what, protects=False)
