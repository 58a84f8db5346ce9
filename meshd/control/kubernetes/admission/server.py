"""Answers the admission webhooks of a Kubernetes API server."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

import attrs

from meshd.config.kinds.registry import CORE
from meshd.config.model.discovery.localities import CLUSTER, NETWORK
from meshd.config.yaml.document import Key
from meshd.control.api.context import ApiLimits
from meshd.control.api.requests import JSON, Refusal, Response
from meshd.control.api.server import path_of, read_body, serve_request
from meshd.control.kubernetes.admission.ownership import Controllers
from meshd.control.kubernetes.admission.reviews import AdmissionRequest, admit_pod, read
from meshd.control.kubernetes.admission.validation import Analysis, validate
from meshd.control.kubernetes.injection.pod import Sidecar
from meshd.control.kubernetes.injection.users import ProxyUser
from meshd.net.abc import Work
from meshd.net.http.abc import ServerStream
from meshd.protocol.messages.proxy import is_name

PATH_LABELS: Final = {"cluster": CLUSTER, "net": NETWORK}
"""Words in a path, and the labels that they set."""
CAPTURE: Final = "capture"
"""The word before ``node`` or ``init``."""
LIMITS: Final = ApiLimits(max_body=8 * 1024 * 1024)
"""A review contains an object twice, and etcd accepts objects of up to 1.5 MiB."""


@attrs.frozen(eq=False)
class Webhooks:
    """``POST /validate`` and, if an image for sidecars is configured, ``POST /inject``.

    API servers of other clusters use a path with their name: ``/inject/cluster/NAME/net/NETWORK``, as with Istio.
    """

    _sidecar: Callable[[], Sidecar | None]
    """Returns the sidecar for new pods; None: no image is configured."""
    _work: Work
    _controllers: Callable[[], Controllers]
    _analysis: Analysis | None = None

    async def handle(self, stream: ServerStream) -> None:
        """Respond to one request."""
        await serve_request(stream, self._answer)

    async def _answer(self, stream: ServerStream) -> Response:
        path, *place = path_of(stream).split("/", 2)[1:]
        decide: Callable[[AdmissionRequest], bytes]
        if path == "inject":
            decide = partial(self._inject, place=_parse_path_values(*place))
        elif path == "validate" and not place:
            decide = self._validate
        else:
            raise Refusal(404, "not_found", "the only paths are /validate and /inject")
        if stream.request.method != b"POST":
            raise Refusal(405, "method_not_allowed", "only POST")
        request = read(await read_body(stream, LIMITS))
        # A resource of one megabyte takes a second. Requests of proxies must not wait for that.
        return Response(200, await self._work(partial(decide, request)), (JSON,))

    def _validate(self, request: AdmissionRequest) -> bytes:
        return validate(request, self._controllers(), self._analysis)

    def _inject(self, request: AdmissionRequest, place: Mapping[str, str]) -> bytes:
        sidecar = self._sidecar()
        if sidecar is None:
            return request.refuse("no sidecar can be injected: start the control plane with --proxy-image IMAGE")
        if place:
            labels = {PATH_LABELS[word]: value for word, value in place.items() if word in PATH_LABELS}
            # Only the chart in that cluster knows whether its nodes can install the rules.
            sidecar = attrs.evolve(sidecar, labels=labels, capture=place.get(CAPTURE, "init"))
        namespace = self._controllers().documents.get(Key(CORE, "Namespace", "", request.namespace))
        if namespace is not None:
            sidecar = attrs.evolve(
                sidecar, user=ProxyUser.of_namespace(namespace.annotations), namespace_labels=namespace.labels
            )
        return admit_pod(request, sidecar)


def _parse_path_values(path: str = "") -> Mapping[str, str]:
    """Return the values in the rest of a path, by the words before them.

    Raises:
        Refusal: the path is invalid.
    """
    words = iter(path.split("/") if path else ())
    values = {}
    for word in words:
        value = next(words, "")
        if word not in {*PATH_LABELS, CAPTURE} or not is_name(value):
            raise Refusal(404, "not_found", "expected /inject, or /inject/cluster/NAME/net/NETWORK")
        values[word] = value
    return values
