"""Annotations, labels and name prefixes of the Gateway API. Pure."""

from __future__ import annotations

from typing import Final

GATEWAY_SERVICE: Final = "internal.istio.io/gateway-service"
"""Annotation of a Gateway: Services of its own namespace, instead of a selector. As in Istio, users may write it."""

GATEWAY_NAME: Final = "gateway.networking.k8s.io/gateway-name"
"""Label of a proxy that only serves one Gateway of the Gateway API, with the name of the Gateway."""

CREDENTIAL: Final = "kubernetes-gateway://"
"""The prefix of ``namespace/name`` for a Secret of a listener of the Gateway API."""

OWN_CERTIFICATE: Final = "builtin://"
"""The value that means the gateway's own mesh certificate instead of a Secret."""

CONFIG_MAP: Final = "configmap://"
"""The prefix of ``namespace/name`` for a ConfigMap with CA certificates."""

OWN_PROXIES: Final = "meshd.dev/OwnProxies"
"""Condition in the status of a Gateway: whether the control plane starts proxies only for this Gateway."""
SHARED_GATEWAY: Final = "meshd.dev/shared-gateway"
"""Annotation of a Gateway: with ``true``, the gateways with ``istio: ingressgateway`` serve it, and it gets no proxies."""
SERVICE_TYPE: Final = "networking.istio.io/service-type"
"""Annotation of a Gateway: the type of its Service."""
