"""Adds the containers, volumes, labels and annotations of a proxy to a pod. Pure.

The kernel must redirect the pod's connections before the application starts. There are two ways:

- The init container ``istio-init`` installs the rules. It needs the capability ``NET_ADMIN``.
- The node installs them (``meshd capture node``). A container asks for them with ``--node-capture``, and waits. This is
  the sidecar itself if it is a native one, because the application starts only after its startup probe has succeeded.
  Otherwise it is the init container ``istio-validation``.
"""

from __future__ import annotations

import copy
import json
import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

import attrs

from meshd.config.kinds.containers import DEFAULT_RESOURCES, Resources, gateway_resources, override_resources
from meshd.config.kinds.pods import controller_reference
from meshd.control.kubernetes.injection import probes
from meshd.control.kubernetes.injection.ambient import dns_settings, is_ambient_pod, without_sidecar_settings
from meshd.control.kubernetes.injection.annotations import (
    ENVOY_IMAGE,
    Annotations,
    ProxySettings,
    annotation_error,
    capture_flags,
    envoy_image,
    is_gateway,
    log_level,
    named_objects,
    parse_bool,
    proxy_image,
    proxy_settings,
    readiness_timing,
    topology_config,
    unused_settings,
)
from meshd.control.kubernetes.injection.metrics import metrics_settings
from meshd.control.kubernetes.injection.overrides import (
    AUTO,
    ISTIO_VOLUMES,
    WAIT_READY,
    merge_container,
    without_auto_image,
    without_istio,
)
from meshd.control.kubernetes.injection.resources import annotated_resources
from meshd.control.kubernetes.injection.selection import (
    AGENT_PORT,
    HEALTH_PORT,
    INIT,
    PROXY,
    PROXY_KIND,
    STATS_PORT,
    STATUS,
    TOKEN,
    VALIDATION,
    all_containers,
    find_container,
    object_at,
)
from meshd.control.kubernetes.injection.users import ProxyUser
from meshd.durations import format_duration
from meshd.errors import ConfigError
from meshd.protocol.messages.proxy import MAX_LABELS, WORKLOAD_NAME
from meshd.protocol.messages.scraping import ScrapingSettings, scraping_settings
from meshd.protocol.snapshot.variables import LIMIT, flag_of, is_live, merge_variables

INBOUND_PORT, OUTBOUND_PORT, DNS_PORT = 15006, 15001, 15053
DRAIN_GRACE: Final = 5.0
"""How long a proxy accepts requests after the signal to stop. Source: Istio's ``terminationDrainDuration``."""
NODE: Final = "kubernetes.io/hostname"
TLS_MODE: Final = "security.istio.io/tlsMode"
CAPTURE: Final = "meshd.dev/capture"
"""Annotation: ``node`` or ``init``, for a pod that needs another way than the mesh has."""
STATE: Final = "meshd-state"
STATE_PATH: Final = "/var/lib/meshd"
ENVOY_COPY: Final = "meshd-envoy"
"""The init container that copies Envoy from its image, because the image of meshd has none."""
ENVOY_PATH: Final = f"{STATE_PATH}/envoy"
SAFE_TO_EVICT_VOLUMES: Final = "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes"
"""Annotation: the volumes whose data may be lost when the cluster autoscaler removes the node of a pod. The autoscaler
keeps a node if a pod has another ``emptyDir`` volume."""
TOKEN_TTL: Final = 12 * 3600
"""Seconds; the kubelet renews it. Source: Istio's template."""
LOW_PORTS_SYSCTL: Final = {"name": "net.ipv4.ip_unprivileged_port_start", "value": "0"}
"""Lets a proxy that is not root listen at ports below 1024. Pod Security allows it at every level."""
MAX_LABEL_LENGTH: Final = 63
"""Characters in the value of a label. Source: Kubernetes' "Labels and Selectors"."""
_CRON_JOB_SUFFIX: Final = re.compile(r"(?<=.)-[0-9]{8,10}$")
"""The suffix that a CronJob adds to the names of its Jobs: the minute."""


@attrs.frozen
class Sidecar:
    """The common settings of all sidecars in a mesh."""

    image: str
    control: str
    """``https://HOST:PORT`` of the control plane, as seen from pods."""
    ca_hash: str
    """The pin with which the sidecars authenticate it."""
    native: bool = True
    """Whether to use a native sidecar (Kubernetes 1.29 and later). It starts before the application and stops
    after it."""
    revision: str = "default"
    labels: Mapping[str, str] = attrs.field(factory=dict)
    """Additional labels with the location of the sidecars."""
    metadata: Mapping[str, str] = attrs.field(factory=dict)
    """The mesh's ``proxyMetadata``."""
    merges_metrics: bool = True
    """The mesh's ``enablePrometheusMerge``."""
    capture: str = "init"
    """Who installs the rules of the capture: ``init`` or ``node``."""
    resources: Resources = DEFAULT_RESOURCES
    pull_secrets: tuple[str, ...] = ()
    """The names of the Secrets for the registry of ``image``."""
    holds_application: bool = False
    """The mesh's ``holdApplicationUntilProxyStarts``."""
    is_tproxy: bool = False
    """Whether the mesh's ``interceptionMode`` is TPROXY."""
    drain_grace: float | None = None
    """The mesh's ``terminationDrainDuration``."""
    concurrency: tuple[tuple[str, Mapping[str, str], int], ...] = ()
    """Each value of ``concurrency`` with its namespace ("" for all) and its selector. The first match counts."""
    envoy_image: str = ENVOY_IMAGE
    """The image for pods that ask for Envoy."""
    user: ProxyUser = ProxyUser()
    """It depends on the namespace."""
    ambient: bool = False
    """The mesh's ``ambientOnSidecars``."""
    namespace_labels: Mapping[str, str] = attrs.field(factory=dict)
    variables_of: Callable[[str, Mapping[str, str]], Mapping[str, str]] | None = None
    """Returns the variables that ProxyConfigs give to a pod of a namespace with these labels."""
    released: tuple[tuple[str, tuple[tuple[str, str], ...]], ...] = ()
    """The namespace and the selector of each service with a Rollout."""

    def replaces_ztunnel(self, pod: Mapping[str, Any]) -> bool:
        """Whether a pod gets its sidecar because it runs in ambient mode."""
        return self.ambient and is_ambient_pod(pod, self.namespace_labels)

    def defaults_to_tproxy(self, pod: Mapping[str, Any]) -> bool:
        """Whether a pod has this interception mode without an annotation."""
        return self.is_tproxy or self.replaces_ztunnel(pod)


def inject(pod: Mapping[str, Any], sidecar: Sidecar, workload: str = "", namespace: str = "") -> dict[str, Any]:
    """Return the pod (or pod template) with its proxy.

    ``workload``: the name of the object that contains a pod template. ``namespace``: that of the pod.

    Raises:
        ConfigError: an annotation, or the pod's own container for the proxy, is invalid.
    """
    pod = without_istio(pod)
    sidecar = attrs.evolve(sidecar, metadata=_start_variables(pod, sidecar, namespace))
    if sidecar.replaces_ztunnel(pod):
        sidecar = attrs.evolve(sidecar, metadata={**sidecar.metadata, **dns_settings(pod)})
        pod = without_sidecar_settings(pod)
    metadata, spec = object_at(pod, "metadata"), object_at(pod, "spec")
    annotations = object_at(metadata, "annotations")
    workload = workload or workload_name(metadata)
    sidecar = attrs.evolve(sidecar, user=sidecar.user.in_pod(spec))
    if _concurrency(sidecar, namespace, object_at(metadata, "labels")) != 1:
        # The proxy then reads the number from its configuration. A flag or the pod's own variable has priority.
        variable = f"MESHD_{'GATEWAY' if is_gateway(annotations) else 'SIDECAR'}_WORKERS"
        sidecar = attrs.evolve(sidecar, metadata={variable: "auto", **sidecar.metadata})
    proxy = _proxy_container(pod, sidecar, workload)
    if not is_gateway(annotations) and _is_released(sidecar, namespace, object_at(metadata, "labels")):
        # A held pod must become ready soon after its promotion, or after the loss of the stable pods.
        proxy["readinessProbe"] = _ready_probe(period=2, failures=4) | readiness_timing(annotations)
    if is_gateway(annotations):
        containers = _gateway_containers(spec, proxy)
    else:
        containers = _sidecar_containers(pod, proxy, sidecar)
    spec = _with_envoy(spec | containers, envoy_image(annotations, sidecar.envoy_image), proxy)
    spec = {name: value for name, value in spec.items() if value != []}
    spec["volumes"] = _volumes(spec, annotations)
    if sidecar.pull_secrets:
        secrets = spec.get("imagePullSecrets") or []
        spec["imagePullSecrets"] = _unique_by_name(*({"name": name} for name in sidecar.pull_secrets), *secrets)
    if is_gateway(annotations) or annotations.get("sidecar.istio.io/capNetBindService") == "true":
        context = object_at(spec, "securityContext")
        spec["securityContext"] = context | {
            "sysctls": _unique_by_name(LOW_PORTS_SYSCTL, *(context.get("sysctls") or ()))
        }
    return {**pod, "metadata": _injected_metadata(metadata, spec, sidecar, workload), "spec": spec}


def _concurrency(sidecar: Sidecar, namespace: str, labels: Mapping[str, str]) -> int:
    matching = (
        value
        for config_namespace, selector, value in sidecar.concurrency
        if config_namespace in ("", namespace) and selector.items() <= labels.items()
    )
    return next(matching, 1)


def _is_released(sidecar: Sidecar, namespace: str, labels: Mapping[str, str]) -> bool:
    selectors = (dict(selector) for owner, selector in sidecar.released if owner == namespace)
    return any(each.items() <= labels.items() for each in selectors)


def injection_warnings(
    pod: Mapping[str, Any], proxy_user: ProxyUser = ProxyUser(), *, is_tproxy: bool = False
) -> list[str]:
    """Return the settings of a pod that do not have the effect that its author expects.

    Raises:
        ConfigError: an annotation is invalid.
    """
    annotations, spec = object_at(pod, "metadata", "annotations"), object_at(pod, "spec")
    warnings = [
        f"the annotation {name}: {problem}" for name, problem in unused_settings(annotations, is_tproxy=is_tproxy)
    ]
    if is_gateway(annotations):
        return warnings
    proxy_context = object_at(proxy_user.without_assigned(find_container(spec, PROXY)), "securityContext")
    user = proxy_context.get("runAsUser") or proxy_user.in_pod(spec).user
    for container in all_containers(spec):
        context = object_at(spec, "securityContext") | object_at(container, "securityContext")
        if container.get("name") not in {PROXY, INIT, VALIDATION, ENVOY_COPY} and user in (
            context.get("runAsUser"),
            context.get("runAsGroup"),
        ):
            warnings.append(
                f"the container {container.get('name')} has the user or group {user} of the sidecar, so its outgoing "
                "connections bypass the mesh: change runAsUser and runAsGroup"
            )
    return warnings


def _unique_by_name(*objects: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    """Keep the last object of each name."""
    return list({each.get("name"): each for each in objects}.values())


def _is_native(annotations: Annotations, sidecar: Sidecar) -> bool:
    text = annotations.get("sidecar.istio.io/nativeSidecar")
    return not is_gateway(annotations) and (text != "false" if text else sidecar.native)


def _gateway_containers(spec: Mapping[str, Any], proxy: Mapping[str, Any]) -> dict[str, list[Any]]:
    if not any(each.get("name") == PROXY for each in spec["containers"]):
        raise ConfigError(
            f"the pod of a gateway needs a container with the name {PROXY} and `image: auto`", path="spec.containers"
        )
    gateway = merge_container(proxy, find_container(spec, PROXY))
    return {"containers": [gateway if each.get("name") == PROXY else each for each in spec["containers"]]}


def _sidecar_containers(pod: Mapping[str, Any], proxy: dict[str, Any], sidecar: Sidecar) -> dict[str, list[Any]]:
    spec, annotations = object_at(pod, "spec"), object_at(pod, "metadata", "annotations")
    mode = "TPROXY" if sidecar.is_tproxy else "REDIRECT"
    settings = proxy_settings(annotations, sidecar.metadata, holds=sidecar.holds_application, mode=mode)
    rewrites = parse_bool(annotations.get("sidecar.istio.io/rewriteAppHTTPProbers"), default=True)
    original_probes: dict[str, Any] = {}
    lists: dict[str, list[Any]] = {"initContainers": [], "containers": []}
    for name, containers in lists.items():
        for container in spec.get(name) or ():
            if container.get("name") not in {PROXY, INIT, VALIDATION}:
                changed, originals = probes.rewrite(container) if rewrites else (container, {})
                is_auto = container.get("image") == AUTO
                containers.append(without_auto_image(changed) | {"image": sidecar.image} if is_auto else changed)
                original_probes |= originals
    if original_probes:
        text = json.dumps(original_probes, separators=(",", ":"))
        proxy = proxy | {"env": [*proxy["env"], _env_variable("MESHD_SIDECAR_APP_PROBES", text)]}
    native = _is_native(annotations, sidecar)
    if settings.holds_application and not native:
        proxy = proxy | {"lifecycle": {"postStart": WAIT_READY}}
    proxy = merge_container(proxy, sidecar.user.without_assigned(find_container(spec, PROXY)))
    capture = []
    if settings.mode != "NONE":
        scraping = _scraping(proxy)
        flags = _exempt_owner(proxy, sidecar.user)
        flags += capture_flags(annotations, (scraping.secure_port, scraping.secure_merged_port))
        flags += ["-m", "TPROXY"] if settings.mode == "TPROXY" else []
        flags += ["--dns"] if settings.captures_dns else []
        if _capture_mode(annotations, sidecar) == "init":
            capture = [merge_container(_init_container(proxy, flags), find_container(spec, INIT))]
        elif native:
            proxy["args"] = [*proxy["args"], _node_capture(flags)]
        else:
            capture = [_validation_container(proxy, flags)]
    inits, applications = lists["initContainers"], lists["containers"]
    if native:
        return {"initContainers": [*capture, proxy | {"restartPolicy": "Always"}, *inits], "containers": applications}
    # No proxy runs beside the init containers, so they have a network only before the capture.
    proxy.pop("restartPolicy", None)
    containers = [proxy, *applications] if settings.holds_application else [*applications, proxy]
    return {"initContainers": [*inits, *capture], "containers": containers}


def _scraping(proxy: Mapping[str, Any]) -> ScrapingSettings:
    return scraping_settings({each.get("name"): str(each.get("value") or "") for each in proxy.get("env") or ()})


def _with_envoy(spec: Mapping[str, Any], image: str, proxy: Mapping[str, Any]) -> dict[str, Any]:
    """Add the container that copies Envoy. It is the first one, so no other one starts if it fails."""
    others = [each for each in spec.get("initContainers") or () if each.get("name") != ENVOY_COPY]
    container = {
        "name": ENVOY_COPY,
        "image": image,
        "command": ["cp", "-f", "/usr/local/bin/envoy", ENVOY_PATH],
        **{name: copy.deepcopy(proxy[name]) for name in ("resources", "securityContext")},
        "volumeMounts": [{"name": STATE, "mountPath": STATE_PATH}],
    }
    return {**spec, "initContainers": [container, *others] if image else others}


def _capture_mode(annotations: Annotations, sidecar: Sidecar) -> str:
    mode = annotations.get(CAPTURE, sidecar.capture)
    if mode not in {"init", "node"}:
        raise annotation_error(CAPTURE, f"{mode!r} is not valid: use node or init")
    return mode


def _exempt_owner(proxy: Mapping[str, Any], default: ProxyUser) -> list[str]:
    """Return the flags for the user and group whose connections are not captured. Root is never one of them."""
    user, group = (proxy["securityContext"].get(name) for name in ("runAsUser", "runAsGroup"))
    if not user and not group:
        raise ConfigError(
            "the sidecar cannot run with user 0 and group 0, because the connections of all containers that run as root "
            "would bypass the mesh: remove runAsUser or runAsGroup",
            path=f"spec.containers[{PROXY}].securityContext",
        )
    return ["-u", str(user)] if user else ["-u", str(default.user), "-g", str(group)]


def _node_capture(flags: list[str]) -> str:
    return f"--node-capture={json.dumps(flags, separators=(',', ':'))}"


def _env_variable(name: str, value: str) -> dict[str, Any]:
    # Kubernetes would replace $(NAME) in the text.
    return {"name": name, "value": value.replace("$", "$$")}


def _start_variables(pod: Mapping[str, Any], sidecar: Sidecar, namespace: str) -> dict[str, str]:
    """The variables of the configuration that the proxy needs at its start. A copy of another would hide its changes."""
    variables = dict(sidecar.metadata)
    if sidecar.variables_of is not None:
        variables = merge_variables(variables, sidecar.variables_of(namespace, object_at(pod, "metadata", "labels")))
    if envoy_image(object_at(pod, "metadata", "annotations"), sidecar.envoy_image):
        return {name: value for name, value in variables.items() if not is_live(name) or flag_of(name) == LIMIT}
    return {name: value for name, value in variables.items() if not is_live(name)}


def _proxy_container(pod: Mapping[str, Any], sidecar: Sidecar, workload: str) -> dict[str, Any]:
    """Return the container of a sidecar or gateway, without the settings of the pod's own container."""
    annotations = object_at(pod, "metadata", "annotations")
    settings = proxy_settings(annotations, sidecar.metadata)
    resources = gateway_resources(sidecar.resources) if is_gateway(annotations) else sidecar.resources
    fields = {
        "POD_NAMESPACE": "metadata.namespace",
        "SERVICE_ACCOUNT": "spec.serviceAccountName",
        "POD_IP": "status.podIP",
        "NODE_NAME": "spec.nodeName",
    }
    variables = {**settings.metadata, "HOME": STATE_PATH, "MESHD_RUNTIME_DIR": f"{STATE_PATH}/run"}
    application = metrics_settings(annotations, merge=sidecar.merges_metrics).application
    if not is_gateway(annotations):
        variables["MESHD_SIDECAR_ISTIO_AGENT"] = f"127.0.0.1:{AGENT_PORT}"
        variables |= {"MESHD_SIDECAR_APP_METRICS": application} if application else {}
    else:
        variables["MESHD_GATEWAY_ISTIO_METRICS"] = f":{AGENT_PORT}"
    if is_gateway(annotations) and settings.topology is not None:
        variables["MESHD_GATEWAY_PROXY_CONFIG"] = topology_config(annotations)
    context: dict[str, Any] = {"runAsUser": sidecar.user.user, "runAsGroup": sidecar.user.group}
    context |= {"runAsNonRoot": True, "capabilities": {"drop": ["ALL"]}}
    context |= {"allowPrivilegeEscalation": False, "readOnlyRootFilesystem": True}
    if not object_at(pod, "spec", "securityContext", "seccompProfile"):
        context["seccompProfile"] = {"type": "RuntimeDefault"}
    return {
        "name": PROXY,
        "image": proxy_image(annotations, sidecar.image),
        "args": [*_proxy_arguments(annotations, settings, sidecar), *_label_arguments(pod, sidecar, workload)],
        "env": _unique_by_name(
            *(_env_variable(name, value) for name, value in variables.items()),
            *({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}} for name, path in fields.items()),
        ),
        "ports": [{"name": "http-envoy-prom", "containerPort": STATS_PORT, "protocol": "TCP"}],
        # Probe every second, because a native sidecar delays the application, and a gateway its callers, until it is
        # ready.
        "startupProbe": _ready_probe(period=1, failures=600, query="?wait=true"),
        "readinessProbe": _ready_probe(period=15, failures=4) | readiness_timing(annotations),
        "resources": override_resources(resources, annotated_resources(annotations)),
        "securityContext": context,
        "volumeMounts": [
            {"name": STATE, "mountPath": STATE_PATH},
            {"name": TOKEN, "mountPath": f"/var/run/secrets/{TOKEN}", "readOnly": True},
            *named_objects(annotations, "sidecar.istio.io/userVolumeMount"),
        ],
    }


def _proxy_arguments(annotations: Annotations, settings: ProxySettings, sidecar: Sidecar) -> Iterator[str]:
    if is_gateway(annotations):
        yield "gateway"
    else:
        yield from ("sidecar", "--captured")
        yield from ("--inbound", f":{INBOUND_PORT}", "--outbound", f"127.0.0.1:{OUTBOUND_PORT}")
        # Otherwise the sidecar would find its address with the control plane's name, which a starting cluster cannot
        # resolve yet.
        yield from ("--advertise", "$(POD_IP)")
        if settings.captures_dns:
            yield from ("--dns", f"127.0.0.1:{DNS_PORT}")
    yield from ("--control", sidecar.control, "--ca-hash", sidecar.ca_hash)
    yield from ("--token-file", f"/var/run/secrets/{TOKEN}/token", "--state", f"{STATE_PATH}/proxy")
    yield from ("--namespace", "$(POD_NAMESPACE)", "--service-account", "$(SERVICE_ACCOUNT)")
    yield from ("--log-level", log_level(annotations))
    if envoy_image(annotations, sidecar.envoy_image):
        yield from ("--envoy", ENVOY_PATH)
    if settings.workers:
        yield from ("--workers", settings.workers)
    duration = settings.drain_duration
    if not _is_native(annotations, sidecar):
        duration = sidecar.drain_grace if duration is None else duration
        # The proxy gets the signal to stop before all nodes know about it. Until then it still receives requests.
        yield from (
            "--limit",
            f"drain-grace={format_duration(DRAIN_GRACE if duration is None else max(0.0, duration))}",
        )
    elif duration is not None:
        yield from ("--drain-timeout", format_duration(duration))


def _label_arguments(pod: Mapping[str, Any], sidecar: Sidecar, workload: str) -> Iterator[str]:
    # Services can prefer endpoints on the caller's node. Telemetry uses the names of workloads, at both ends of a call.
    labels = {NODE: "$(NODE_NAME)"} | ({WORKLOAD_NAME: label_value(workload)} if workload else {})
    labels |= {**sidecar.labels, **object_at(pod, "metadata", "labels")}
    # The control plane reads the labels beyond the limit from the API server.
    for name, value in sorted(list(labels.items())[:MAX_LABELS]):
        yield from ("--label", f"{name}={value}")


def _ready_probe(period: int, failures: int, query: str = "") -> dict[str, Any]:
    handler = {"path": f"/healthz/ready{query}", "port": HEALTH_PORT}
    return {"httpGet": handler, "timeoutSeconds": 3, "periodSeconds": period, "failureThreshold": failures}


def _init_container(proxy: Mapping[str, Any], flags: list[str]) -> dict[str, Any]:
    context = {"runAsUser": 0, "runAsGroup": 0, "runAsNonRoot": False, "allowPrivilegeEscalation": False}
    context |= {"readOnlyRootFilesystem": True}
    return {
        "name": INIT,
        "image": proxy["image"],
        "args": ["capture", "install", *flags],
        "resources": copy.deepcopy(proxy["resources"]),
        "securityContext": {**context, "capabilities": {"add": ["NET_ADMIN", "NET_RAW"], "drop": ["ALL"]}},
        # For the notes about the rules. Without capabilities, root cannot write to this directory of the image.
        "volumeMounts": [{"name": STATE, "mountPath": "/run/meshd"}],
    }


def _validation_container(proxy: Mapping[str, Any], flags: list[str]) -> dict[str, Any]:
    same = {name: copy.deepcopy(proxy[name]) for name in ("image", "resources", "securityContext")}
    return {"name": VALIDATION, "args": ["capture", "wait", _node_capture(flags)], **same}


def _volumes(spec: Mapping[str, Any], annotations: Annotations) -> list[Mapping[str, Any]]:
    token = {"path": "token", "audience": "meshd", "expirationSeconds": TOKEN_TTL}
    volumes = _unique_by_name(
        *(spec.get("volumes") or ()),
        {"name": STATE, "emptyDir": {}},
        {"name": TOKEN, "projected": {"sources": [{"serviceAccountToken": token}]}},
        *named_objects(annotations, "sidecar.istio.io/userVolume"),
    )
    # A pod may mount a volume that only Istio's injection defines.
    mounted = {mount.get("name") for each in all_containers(spec) for mount in each.get("volumeMounts") or ()}
    missing = (mounted & ISTIO_VOLUMES) - {each.get("name") for each in volumes}
    return [*volumes, *({"name": name, "emptyDir": {}} for name in sorted(missing))]


def _injected_metadata(
    metadata: Mapping[str, Any], spec: Mapping[str, Any], sidecar: Sidecar, workload: str
) -> dict[str, Any]:
    labels, annotations = object_at(metadata, "labels"), object_at(metadata, "annotations")
    names = {kind: [each["name"] for each in spec.get(kind) or ()] for kind in ("initContainers", "containers")}
    applications = [name for name in names["containers"] if name != PROXY]
    status = {kind: [name for name in each if name in {INIT, VALIDATION, PROXY}] for kind, each in names.items()}
    defaults = {"istio.io/rev": sidecar.revision}
    if port := _scraping(find_container(spec, PROXY)).secure_merged_port:
        defaults["prometheus.istio.io/secure-port"] = str(port)
    if applications:
        defaults |= {
            f"kubectl.kubernetes.io/default-{each}": applications[0] for each in ("container", "logs-container")
        }
    fixed = {STATUS: json.dumps({**status, "volumes": [STATE, TOKEN], "revision": sidecar.revision})}
    labels = canonical_labels(labels, workload) | labels
    if is_gateway(annotations):
        # Callers use mutual TLS to a gateway only if its listener is configured for it.
        labels = {name: value for name, value in labels.items() if name != TLS_MODE} | {PROXY_KIND: "gateway"}
    else:
        labels = {TLS_MODE: "istio"} | labels
        # Without the sidecar, the cluster autoscaler could move this pod. The sidecar must not change this.
        disposable = filter(None, (name.strip() for name in annotations.get(SAFE_TO_EVICT_VOLUMES, "").split(",")))
        fixed[SAFE_TO_EVICT_VOLUMES] = ",".join(dict.fromkeys([*disposable, STATE]))
    fixed |= metrics_settings(annotations, merge=sidecar.merges_metrics and not is_gateway(annotations)).annotations
    return {**metadata, "labels": labels, "annotations": defaults | annotations | fixed}


def label_value(text: str) -> str:
    """Shorten a name to a valid value of a label."""
    return text[:MAX_LABEL_LENGTH].strip("-_.")


def workload_name(metadata: Mapping[str, Any]) -> str:
    """Return the name of the Deployment, Rollout, StatefulSet, CronJob or other owner of a pod, else its own name.

    Source: ``GetDeployMetaFromPod`` of Istio's ``pkg/kube``.
    """
    labels = object_at(metadata, "labels")
    owner = controller_reference(metadata)
    prefix = str(metadata.get("generateName") or "").removesuffix("-")
    if not prefix:
        return str(metadata.get("name") or "")
    name = str(owner.get("name") or prefix)
    if owner.get("kind") == "Job":
        return _CRON_JOB_SUFFIX.sub("", name)
    if owner.get("kind") == "ReplicationController":
        return str(labels.get("deploymentconfig") or name)
    for label in ("pod-template-hash", "rollouts-pod-template-hash"):
        if owner.get("kind", "ReplicaSet") == "ReplicaSet" and name.endswith(f"-{labels.get(label)}"):
            return name.removesuffix(f"-{labels[label]}")
    return name


def canonical_labels(labels: Mapping[str, str], workload: str) -> dict[str, str]:
    """Return the labels with the name and the version of the pod's service."""
    name = label_value(labels.get("app.kubernetes.io/name") or labels.get("app") or workload)
    version = labels.get("app.kubernetes.io/version") or labels.get("version") or "latest"
    return {"service.istio.io/canonical-revision": version} | (
        {"service.istio.io/canonical-name": name} if name else {}
    )
