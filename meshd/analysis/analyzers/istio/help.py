"""What each of Istio's finding codes means, and how to correct the configuration. Pure."""

from __future__ import annotations

from typing import Final

import attrs

# The general description of one finding code.


@attrs.frozen
class FindingHelp:
    """The general description of a finding code.

    ``meaning``: what the code reports about a configuration. ``remedy``: how to correct it; "" if nothing needs
    correction.

    ``why_not``: why meshd never reports the code; "" if it does.
    """

    meaning: str
    remedy: str = ""
    why_not: str = ""


# The meaning and the remedy of Istio's finding codes.

_CLUSTER: Final = "It concerns an installation in a cluster, and files do not describe that."
_RELEASES: Final = "It compares releases of Istio's control plane."

ISTIO_HELP: Final[dict[str, FindingHelp]] = {
    "IST0001": FindingHelp(
        "The analysis itself failed.",
        "Report the failure together with the configuration.",
        "An internal error ends the command instead.",
    ),
    "IST0002": FindingHelp(
        "A resource uses a field or kind that Istio has deprecated or removed.",
        "Use the replacement that the message names.",
    ),
    "IST0101": FindingHelp(
        "A resource refers to a host, subset, port, gateway, selector, Secret or namespace that does not exist.",
        "Correct the name, create the missing resource, or also pass the files that contain it.",
    ),
    "IST0102": FindingHelp(
        "A namespace does not declare whether its pods get sidecars.",
        "Set the label istio-injection=enabled, or istio-injection=disabled if the namespace needs no sidecars.",
    ),
    "IST0103": FindingHelp(
        "A pod has no sidecar, although its namespace uses injection.",
        "Delete the pod. Its replacement gets a sidecar.",
    ),
    "IST0106": FindingHelp(
        "A resource is invalid. The control plane rejects it, and its last valid version stays in effect.",
        "Correct the field that the message names.",
    ),
    "IST0107": FindingHelp(
        "An annotation of Istio is on a kind for which it has no effect.",
        "Move it to the kind that the message names. For pods of a Deployment, use spec.template.metadata.",
    ),
    "IST0108": FindingHelp(
        "An annotation has a prefix of Istio, but Istio does not define it.",
        "Correct its name or remove it.",
    ),
    "IST0109": FindingHelp(
        "Several VirtualServices have the same host for the same sidecars. Sidecars use only the oldest of them.",
        "Merge them into one, or separate them with exportTo or gateways.",
    ),
    "IST0110": FindingHelp(
        "Several Sidecars select the same workload, but a workload can have only one.",
        "Change the selectors so that they select different workloads, or merge the Sidecars.",
    ),
    "IST0111": FindingHelp(
        "A namespace has several Sidecars without a workloadSelector.",
        "Keep one, and add a workloadSelector to the others.",
    ),
    "IST0112": FindingHelp(
        "A route has a service with several ports as its destination, but no port number.",
        "Set destination.port.number.",
    ),
    "IST0116": FindingHelp(
        "Several Services of one Deployment use the same port number with different protocols.",
        "Use one protocol for the port, or different port numbers.",
    ),
    "IST0118": FindingHelp(
        "A port of a Service does not declare its protocol, so proxies must detect it on every connection.",
        "Name the port PROTOCOL or PROTOCOL-SUFFIX (http, http2, grpc, tls, tcp ...), or set appProtocol.",
    ),
    "IST0123": FindingHelp(
        "A namespace has several labels that control injection.",
        "Keep one of istio-injection, istio.io/rev and istio.io/dataplane-mode.",
    ),
    "IST0125": FindingHelp(
        "An annotation has an invalid value.",
        "Use the format that the message names.",
    ),
    "IST0126": FindingHelp(
        "MeshNetworks has a registry that is not a known cluster.",
        "Correct fromRegistry, or add the Secret of that cluster.",
    ),
    "IST0127": FindingHelp(
        "An AuthorizationPolicy selects no known workload.",
        "Correct its selector or namespace, or also pass the files that contain the workloads.",
    ),
    "IST0128": FindingHelp(
        "A DestinationRule configures TLS without the certificates to trust.",
        "Set caCertificates (and subjectAltNames).",
    ),
    "IST0129": FindingHelp(
        "A DestinationRule configures TLS for one port without the certificates to trust.",
        "Set caCertificates (and subjectAltNames) in these portLevelSettings.",
    ),
    "IST0130": FindingHelp(
        "Earlier rules of a VirtualService match every request that this rule matches.",
        "Move the rule up, or remove it.",
    ),
    "IST0131": FindingHelp(
        "An earlier rule of the VirtualService has the same match, or a shorter prefix that includes it.",
        "Put the longer prefix first, or remove the match.",
    ),
    "IST0132": FindingHelp(
        "A VirtualService is bound to a Gateway that serves none of its hosts.",
        "Add the host to a server of the Gateway, or correct the host or the gateway name.",
    ),
    "IST0133": FindingHelp(
        "A resource is valid, but may not do what its author expects. The message describes its effect.",
    ),
    "IST0134": FindingHelp(
        "A ServiceEntry has a TCP port but no addresses, so proxies cannot distinguish its traffic from "
        "other traffic on that port.",
        "Set addresses, or enable automatic address allocation.",
    ),
    "IST0135": FindingHelp(
        "An annotation is deprecated.",
        "Use its replacement.",
    ),
    "IST0136": FindingHelp(
        "An annotation belongs to an alpha feature. This analysis runs only on request (--analyzer).",
        "Do not rely on the feature in production.",
    ),
    "IST0137": FindingHelp(
        "Several Services forward different port numbers to the same port of a Deployment.",
        "Use one port number in all of them.",
    ),
    "IST0138": FindingHelp(
        "Two Gateways of a workload use the same certificate, so a client may send requests for one "
        "over its connection to the other.",
        "Put their servers into one Gateway, or use separate certificates.",
    ),
    "IST0139": FindingHelp(
        "A webhook of Istio selects the same pods as another one, or its service does not exist.",
        "Correct its selectors or its service. Remove webhooks of deleted revisions.",
    ),
    "IST0140": FindingHelp(
        "A VirtualService for a gateway routes to a host without a subset. Another VirtualService "
        "routes this host by subsets, but it applies only to sidecars.",
        "Set the subsets in the VirtualService of the gateway, too.",
    ),
    "IST0141": FindingHelp("The user who installs Istio lacks a permission.", why_not=_CLUSTER),
    "IST0142": FindingHelp("The Kubernetes release of the cluster is too old.", why_not=_CLUSTER),
    "IST0143": FindingHelp(
        "An application listens only on localhost, although a Service exposes its port.",
        "Let the application listen on all addresses.",
        "Files do not show on which addresses a process listens.",
    ),
    "IST0144": FindingHelp(
        "An application runs as user 1337, the user of the sidecar. The sidecar does not capture its traffic.",
        "Set another runAsUser.",
    ),
    "IST0145": FindingHelp(
        "Several Gateways of one workload have the same hosts on the same port. The workload uses only one of them.",
        "Merge their servers, or use different hosts or ports.",
    ),
    "IST0146": FindingHelp(
        "A Deployment relies on injection to set the proxy image, but no webhook of Istio selects its pods.",
        "Label its namespace or its pods for injection.",
    ),
    "IST0147": FindingHelp(
        'A pod still has the image "auto", which injection should have replaced.',
        "Repair the webhook, then create the pod again.",
    ),
    "IST0148": FindingHelp(
        "A namespace without an injection label gets sidecars, because the installation enables injection by default.",
        "Set the label istio-injection=disabled if its pods should not have sidecars.",
    ),
    "IST0149": FindingHelp(
        "A route matches claims of a token, but the gateway does not verify tokens.",
        "Create a RequestAuthentication for the gateway's workload.",
    ),
    "IST0150": FindingHelp(
        "The name of a port of an ExternalName Service is tcp, or does not start with a protocol.",
        "Start the port name with the protocol, for example http or tls.",
    ),
    "IST0151": FindingHelp(
        "A patch of an EnvoyFilter is relative to other patches, but their order is not defined.",
        "Set priority, or use INSERT_FIRST or ADD.",
    ),
    "IST0152": FindingHelp(
        "An EnvoyFilter uses REPLACE for a part that does not support it.", "Use MERGE, or REMOVE and ADD."
    ),
    "IST0153": FindingHelp(
        "An EnvoyFilter uses ADD for a part that does not support it. The patch is ignored.", "Use MERGE."
    ),
    "IST0154": FindingHelp(
        "An EnvoyFilter uses REMOVE for a part that does not support it. The patch is ignored.",
        "Change the part with MERGE.",
    ),
    "IST0155": FindingHelp(
        "A relative patch without a priority changes a filter that another patch changes only for some proxy versions.",
        "Set priority, or use INSERT_FIRST or ADD.",
    ),
    "IST0156": FindingHelp(
        "An installed definition of the Gateway API lacks the version that Istio reads. This analysis "
        "runs only on request (--analyzer).",
        "Install a newer release of the Gateway API's definitions.",
    ),
    "IST0157": FindingHelp(
        "A Telemetry enables access logs, but neither the Telemetry nor MeshConfig has a provider.",
        "Set providers, or defaultProviders.accessLogging in MeshConfig.",
    ),
    "IST0158": FindingHelp(
        "Pods run another proxy image than the one that injection sets now.",
        "Restart the pods.",
    ),
    "IST0159": FindingHelp(
        "Several Telemetries select the same workload, but a workload can have only one.",
        "Change the selectors so that they select different workloads, or merge the Telemetries.",
    ),
    "IST0160": FindingHelp(
        "A namespace has several Telemetries for all its workloads.",
        "Merge them, or add a selector to all but one.",
    ),
    "IST0161": FindingHelp(
        "The Secret of a Gateway has no usable certificate and key.",
        "Put a valid certificate chain into tls.crt and its key into tls.key.",
    ),
    "IST0162": FindingHelp(
        "A Gateway listens on a port that no Service of its workload has.",
        "Add the port to the Service, or correct the port of the Gateway.",
    ),
    "IST0163": FindingHelp(
        "A webhook of an external control plane has no address, or its address is not a valid URL.",
        "Correct clientConfig.url.",
    ),
    "IST0164": FindingHelp(
        "A webhook of an external control plane has an IP address instead of a hostname.",
        "Give the control plane a hostname.",
    ),
    "IST0165": FindingHelp(
        "A VirtualService refers to a Gateway that Istio generated from a Gateway of the Gateway API.",
        "Attach an HTTPRoute to the original Gateway instead.",
    ),
    "IST0166": FindingHelp(
        "A policy selects the pods of a Gateway of the Gateway API by labels. This has no effect.",
        "Use targetRefs.",
    ),
    "IST0167": FindingHelp(
        "A Sidecar selects workloads that run in ambient mode, without sidecars.",
        "Remove the Sidecar, or take the workloads out of ambient mode.",
    ),
    "IST0168": FindingHelp("A setting changed between releases.", why_not=_RELEASES),
    "IST0169": FindingHelp("A setting has another value than in an earlier release.", why_not=_RELEASES),
    "IST0170": FindingHelp(
        "A Service differs between clusters.",
        "Use the same ports and type in all clusters.",
    ),
    "IST0171": FindingHelp(
        "A controller reports a failure in the status of a resource.",
        "The message contains the reason.",
    ),
    "IST0172": FindingHelp(
        "An installed definition of the Gateway API lacks the version that later releases of Istio "
        "read. This analysis runs only on request (--analyzer).",
        "Install a newer release of the Gateway API's definitions before you upgrade Istio.",
    ),
    "IST0173": FindingHelp(
        "A subset of a DestinationRule selects no workload. Requests for it get 503.",
        "Correct its labels, deploy that version, or remove the subset.",
    ),
    "IST0174": FindingHelp(
        "No service has the host of a DestinationRule.",
        "Correct the host. A short name belongs to the namespace of the rule.",
    ),
    "IST0175": FindingHelp(
        "istiod fetches keys from every URL in a RequestAuthentication, even from addresses in the internal network.",
        "Set BLOCKED_CIDRS_IN_JWKS_URIS in the environment of istiod.",
    ),
    "IST0176": FindingHelp(
        "An installed definition of the Gateway API belongs to a release that Istio does not read.",
        "Install a newer release of the Gateway API's definitions.",
    ),
    "IST0177": FindingHelp(
        "Several ServiceEntries define different protocols for the same port of a host.",
        "Use one protocol, or separate the ServiceEntries with exportTo.",
    ),
    "IST0178": FindingHelp(
        "An EnvoyFilter adds a filter to gateways, and an AuthorizationPolicy applies to an HTTPRoute. "
        "The filter may move a request to another route after authorization.",
        "Use a filter that does not change the parts of a request that decide its route, or apply the "
        "policy to the Gateway.",
    ),
}
