"""What each of meshd's own finding codes means, and how to correct the configuration. Pure values."""

from __future__ import annotations

from typing import Final

from meshd.analysis.analyzers.istio.help import FindingHelp

MESHD_HELP: Final[dict[str, FindingHelp]] = {
    "MD0010": FindingHelp(
        "Earlier rules match every request that this rule matches, so it is never used.",
        "Put the more specific rule first. meshd uses the first rule that matches, in the order of the file.",
    ),
    "MD0011": FindingHelp(
        "An earlier match includes every request of this match, so it has no effect.",
        "Remove the match, or put its rule before the other one.",
    ),
    "MD0012": FindingHelp(
        "A prefix such as /api also matches /apix, because a prefix need not end at a slash.",
        "Match exact /api and prefix /api/ instead.",
    ),
    "MD0013": FindingHelp(
        "A rewrite replaces a prefix with a slash at its end by one without, or the reverse. The "
        "resulting paths have two slashes or lack one.",
        "Use a slash at the end of both or of neither. If necessary, match the exact path separately.",
    ),
    "MD0014": FindingHelp(
        "No request has the path of this match: it does not begin with a slash, or it contains a query.",
        "Write the path from its first slash up to the question mark. Match queries with queryParams.",
    ),
    "MD0015": FindingHelp(
        "A regular expression must match the whole text, but this one looks like a search for a part of "
        "it. Or a dot in a host matches any character.",
        'Add ".*" where other text may precede or follow, and write "\\." for a dot.',
    ),
    "MD0016": FindingHelp(
        "A regular expression does the same as exact or prefix.",
        "Use exact or prefix. They are faster and easier to read.",
    ),
    "MD0017": FindingHelp(
        "A regular expression compiles to a very large program, and every request that reaches this rule must run it.",
        "Use smaller repetitions, or several prefixes.",
    ),
    "MD0018": FindingHelp(
        "The attempts of a route do not fit into its timeout. If a server does not respond, there is no "
        "time left for another attempt.",
        "Set a timeout longer than perTryTimeout times (attempts + 1), or reduce one of these.",
    ),
    "MD0019": FindingHelp(
        "Failed POST or PATCH requests are repeated, even if the server may already have processed them.",
        "Retry such requests only on connect-failure and refused-stream, or do not retry them.",
    ),
    "MD0020": FindingHelp(
        "Fault injection affects every request of a rule that applies to all callers.",
        "Reduce the percentage, or match a header that only test requests have.",
    ),
    "MD0021": FindingHelp(
        "The fault of a rule cannot test the timeout and retries of the same rule, because faults are "
        "injected before the first attempt.",
        "Inject the fault into the calls that the called service makes itself, or let the service fail.",
    ),
    "MD0022": FindingHelp(
        "Connecting to a server may take longer than the timeout of the whole request, so there is no "
        "time left to try another server.",
        "Set a connectTimeout in the DestinationRule that is much shorter than the route's timeout.",
    ),
    "MD0023": FindingHelp(
        "Weights look like percentages, but their sum is not 100. The real shares differ from the numbers.",
        "Correct the numbers. Each weight is a share of the sum of all weights.",
    ),
    "MD0024": FindingHelp(
        "The only destination of a route has a weight, which has no effect.",
        "Remove the weight, or add the other destination.",
    ),
    "MD0025": FindingHelp(
        "A mirror gets no requests, has no destination, or copies requests to the destination that gets them anyway.",
        "Set a percentage above 0, set the destination of the mirror, or remove the mirror.",
    ),
    "MD0026": FindingHelp(
        "A header change has no effect, or another change overrides it.",
        "Remove the change, or make it where it has an effect.",
    ),
    "MD0027": FindingHelp(
        "Requests to a host outside the mesh keep the Host header of another host. Its servers usually reject them.",
        "Add rewrite.authority with the destination's host.",
    ),
    "MD0028": FindingHelp(
        "More origins than intended may send requests with the user's cookies and read the responses.",
        "List the origins with exact, or remove allowCredentials.",
    ),
    "MD0029": FindingHelp(
        "The delegate VirtualService of a rule does not exist.",
        "Create the delegate, correct its name or namespace, or write a route.",
    ),
    "MD0030": FindingHelp(
        "A delegate is not valid: it has hosts, has delegates itself, is part of a cycle, or is not exported.",
        "A delegate needs http rules with routes, must have no hosts and no gateways, and must be "
        "visible in the namespace of the rule that uses it.",
    ),
    "MD0031": FindingHelp(
        "A rule of a delegate matches requests that the delegating rule does not match. The delegate's "
        "rule is ignored.",
        "Make its matches part of the delegating rule's matches: use a longer prefix, and the same headers or more.",
    ),
    "MD0032": FindingHelp(
        "A VirtualService without hosts is a delegate, but no VirtualService uses it.",
        "Use it as a delegate, or give it hosts.",
    ),
    "MD0033": FindingHelp(
        "A subset has no route, although other subsets of its host have one.",
        "Remove the subset, or add a route to it.",
    ),
    "MD0034": FindingHelp(
        "Several DestinationRules of one namespace have the same host. Only the first trafficPolicy "
        "applies, and of each subset only the first definition.",
        "Merge them into one rule. The first rule is the oldest, or else the first by name.",
    ),
    "MD0036": FindingHelp(
        "A DestinationRule sets a TLS mode that the service's PeerAuthentication does not accept. Every "
        "call is refused.",
        "Remove tls from the DestinationRule. Proxies then choose mTLS automatically for each workload.",
    ),
    "MD0037": FindingHelp(
        "Routes have a Service as their destination whose selector matches no known workload.",
        "Correct the selector, or the labels of the workloads.",
    ),
    "MD0038": FindingHelp(
        "Two resources declare the same host differently. Where both are visible, only one of them applies.",
        "Keep one. A Service has priority over a ServiceEntry, and an older resource over a newer one.",
    ),
    "MD0039": FindingHelp(
        "A ServiceEntry has a host without a dot. Rules interpret such a name as a Service of their own namespace.",
        "Write the host with its domain.",
    ),
    "MD0040": FindingHelp(
        "Two hosts have the same address and TCP port, so proxies cannot distinguish their connections.",
        "Give each host its own address or port.",
    ),
    "MD0041": FindingHelp(
        "A gateway accepts requests for a host, but no VirtualService has routes for it.",
        "Create the VirtualService, or remove the host.",
    ),
    "MD0042": FindingHelp(
        "A gateway only redirects the hosts of a VirtualService to https, but no server serves https for them.",
        "Add a server with protocol HTTPS and a certificate for these hosts.",
    ),
    "MD0043": FindingHelp(
        "All http, tls or tcp rules of a VirtualService are unused, because the ports use another protocol.",
        "Correct the protocol of the port (by its name or appProtocol, or in the Gateway), or use the "
        "matching type of rules.",
    ),
    "MD0044": FindingHelp(
        "At a gateway, a rule of a VirtualService is never used, because an older VirtualService of the "
        "same host matches all its requests.",
        "Merge them into one VirtualService. Its rules then apply in the order of the file.",
    ),
    "MD0045": FindingHelp(
        "A Secret in the namespace of the gateways has a certificate that no Gateway uses.",
        "Set it as a credentialName, or remove it.",
    ),
    "MD0046": FindingHelp(
        "A destination exists, but it is not exported to the namespace in which the rule applies.",
        "Add that namespace to the exportTo of the Service or ServiceEntry.",
    ),
    "MD0047": FindingHelp(
        "Callers do not use the DestinationRule that defines a subset: it is not visible to them, or "
        "another rule has priority.",
        "Define the subset in the DestinationRule that applies to these callers, or export the rule that defines it.",
    ),
    "MD0048": FindingHelp(
        "A wildcard host of a VirtualService also applies to services of other namespaces.",
        "List the intended hosts.",
    ),
    "MD0049": FindingHelp(
        "A policy selects no known workload.",
        "Correct the labels of the selector, or remove the policy.",
    ),
    "MD0050": FindingHelp(
        "A PeerAuthentication of the root namespace has a selector, so it does not apply to the whole mesh.",
        "Remove the selector, or move the policy to the namespace of the workloads.",
    ),
    "MD0051": FindingHelp(
        "Several PeerAuthentications select the same workloads, but only the oldest applies.",
        "Merge them into one.",
    ),
    "MD0052": FindingHelp(
        "A rule checks the identity of callers on ports that accept plaintext, where callers have no identity.",
        "Set the ports to STRICT.",
    ),
    "MD0053": FindingHelp(
        "A rule uses request attributes on ports where the proxy sees no requests. There, an ALLOW rule "
        "allows no connections, and a DENY rule denies more than intended.",
        "Set the HTTP ports in to.operation.ports, and use rules without request attributes for the other ports.",
    ),
    "MD0054": FindingHelp(
        "A value of an AuthorizationPolicy matches no request, so its rule has no effect.",
        "Write the value as it appears in requests: methods in capital letters, normalized paths with "
        "their first slash and without a query.",
    ),
    "MD0055": FindingHelp(
        "Requests can reach a denied path by writing it differently.",
        "List the allowed paths instead, or set a stronger pathNormalization in MeshConfig. Also add "
        "the path with a slash at its end.",
    ),
    "MD0056": FindingHelp(
        "Where Istio's own proxies run, requests can reach a denied host by adding a port to the Host header.",
        "Add the host with :* as well.",
    ),
    "MD0057": FindingHelp(
        "A policy uses the port of a Service, but policies apply to the port of the workload.",
        "Use the targetPort.",
    ),
    "MD0058": FindingHelp(
        "Connections to a port hang: its server sends first, but the proxy waits for data of the client "
        "to detect the protocol.",
        "Declare the port as tcp, by its name or by appProtocol.",
    ),
    "MD0059": FindingHelp(
        "An application uses its own TLS on a port that also accepts callers without mTLS. Policies "
        "cannot see the identity or the requests of these callers.",
        "Set the port to STRICT, or let the proxy handle TLS.",
    ),
    "MD0060": FindingHelp(
        "Two policies set different external authorizers for the same workloads. These workloads deny "
        "every request that the policies match.",
        "Use one provider.",
    ),
    "MD0062": FindingHelp(
        "One of the parentRefs of a Gateway API route does not match any listener, so the route has no effect there.",
        "Correct the name, the sectionName or the hostnames, or extend the listener's allowedRoutes.",
    ),
    "MD0063": FindingHelp(
        "Requests to a backend of a route get 500, because the backend does not exist or the route may "
        "not refer to it.",
        "Correct its name and port, or add a ReferenceGrant to its namespace.",
    ),
    "MD0064": FindingHelp(
        "No gateway serves a listener of a Gateway: the listener has no certificate that it may use, or "
        "gateways of this mesh do not support the class of the Gateway.",
        "Refer to a Secret in the Gateway's namespace, add a ReferenceGrant to the Secret's namespace, "
        "or use a supported class.",
    ),
    "MD0065": FindingHelp(
        "Another controller manages a Gateway, so gateways of this mesh ignore it.",
        "If this is intended, do nothing. Otherwise use a class whose controller is istio.io/gateway-controller.",
    ),
    "MD0071": FindingHelp(
        "The IngressClass of an Ingress does not exist, so no gateway serves the Ingress. The level is Info if the files "
        "contain no IngressClass, because it may be in the cluster.",
        "Correct ingressClassName, or create the IngressClass with the controller istio.io/ingress-controller.",
    ),
    "MD0076": FindingHelp(
        "A certificate in a resource of the Gateway API cannot be used. Connections that need it are "
        "refused, because proxies never accept a peer without verification.",
        "Correct the name, or correct the Secret (tls.crt, tls.key) or ConfigMap (ca.crt).",
    ),
    "MD0077": FindingHelp(
        "A BackendTLSPolicy has no effect: its target does not exist, or an older policy or a "
        "DestinationRule has priority.",
        "Correct the target's name or sectionName, or remove one of the two.",
    ),
    "MD0068": FindingHelp(
        "A security policy selects no known workload: its namespace has none, or none with its labels.",
        "Correct its namespace or its selector. For the whole mesh, put it into the root namespace without a selector.",
    ),
    "MD0066": FindingHelp(
        "The labels of a subset select workloads of other services, but none of its own. Requests for "
        "the subset get 503.",
        "Correct the labels, deploy that version, or remove the subset.",
    ),
    "MD0093": FindingHelp(
        "The sidecar of an application has joined a Service, but the Service does not have the port of "
        "the application.",
        "Start the application at the Service's targetPort (several on one machine: at 127.0.0.1, "
        "127.0.0.2 ...), or set its port as targetPort.",
    ),
    "MD0094": FindingHelp(
        "Outlier detection may eject only a part of all endpoints, by default 10 %. With fewer than ten "
        "endpoints, this is less than one.",
        "Set maxEjectionPercent, for example to 50, or to 100 if no response is better than a failing server.",
    ),
    "MD0095": FindingHelp(
        "A service has rules in a VirtualService and in routes of the Gateway API. Each caller uses "
        "only one of the two.",
        "Put all rules into one of them, and remove the other.",
    ),
    "MD0096": FindingHelp(
        "A port has its own settings in a DestinationRule, so the rule's other settings do not apply to it.",
        "Repeat the settings that the port needs in its portLevelSettings.",
    ),
    "MD0106": FindingHelp(
        "Traces have no usable provider: none is set, or it is not defined, meshd does not support it, "
        "or its service does not exist.",
        "Define the provider in the extensionProviders of MeshConfig as opentelemetry or zipkin, with "
        "an existing service.",
    ),
    "MD0097": FindingHelp(
        "A policy with action CUSTOM denies every request that it matches, because its provider is not usable.",
        "Define the provider in the extensionProviders of MeshConfig, with an existing service.",
    ),
    "MD0098": FindingHelp(
        "A policy with action CUSTOM applies to ports without HTTP requests, but its provider only "
        "checks HTTP requests.",
        "Use a provider with gRPC, or another policy for these ports.",
    ),
    "MD0099": FindingHelp(
        "A rule of Istio 1.4 refers to a handler or instance that does not exist, or these refer to an "
        "adapter or template that does not exist. The action does not run.",
        "Correct the name: use the name, or name.namespace for one in another namespace. `mixgen` "
        "creates the resources of external adapters and templates.",
    ),
    "MD0110": FindingHelp(
        "The counting service of a RateLimit does not exist. Requests pass without a limit, or all are refused.",
        "Correct its host or port, or create a Service or ServiceEntry for it.",
    ),
    "MD0111": FindingHelp(
        "A RateLimit distinguishes requests by their tokens, but its workloads verify no tokens.",
        "Create a RequestAuthentication for the same workloads.",
    ),
    "MD0120": FindingHelp(
        "The provider of a Telemetry is not defined, meshd does not support it, or its service does not "
        "exist. It gets no metrics or access logs.",
        "For metrics, use prometheus. For access logs, use a provider with envoyFileAccessLog (such as "
        "the built-in envoy), or with envoyOtelAls, envoyHttpAls or envoyTcpAls and an existing "
        "service.",
    ),
    "MD0140": FindingHelp(
        "A certificate cannot be used: it has expired, is not valid yet, belongs to another key, or cannot be read. "
        "The other side refuses it, or no server can be verified with it.",
        "Renew it, or use the key with which it was requested.",
    ),
    "MD0141": FindingHelp(
        "A certificate expires in less than two weeks. If cert-manager renews it, the renewal has failed.",
        "Renew the certificate before that time. Gateways use the new one without a restart.",
    ),
    "MD0142": FindingHelp(
        "The certificate of a gateway is not valid for one of its hosts. Browsers and other clients refuse it there.",
        "Request a certificate with these names as subjectAltName, or correct the hosts of the Gateway.",
    ),
    "MD0143": FindingHelp(
        "A gateway does not send the certificate of the intermediate CA that signed its own certificate. Many "
        "clients, such as curl, then refuse it, although some browsers accept it.",
        "Append the certificate of the intermediate CA to tls.crt, after the certificate of the server.",
    ),
    "MD0144": FindingHelp(
        "No service has the host of a VirtualService, but the name is similar to that of a service. The routes "
        "have no effect on requests to that service.",
        "Correct the host, or create the service.",
    ),
    "MD0145": FindingHelp(
        "Two Services have the same TCP port and no address. A sidecar that captures connections sees only the "
        "port, and sends all connections to one of them. Clients that use `--bind` are not affected. Kubernetes gives "
        "each Service an address, so the level is Info if the files may be for a cluster.",
        "Use different ports, set a clusterIP, or start the sidecars with --dns, which gives each Service an address.",
    ),
    "MD0146": FindingHelp(
        "A policy allows only requests with a token. Before a web page calls another origin, the browser sends a "
        "preflight request (OPTIONS) without a token, and gets 403. The level is Info if no route has a corsPolicy.",
        "Add a rule that allows the method OPTIONS, if web pages of other origins call the service.",
    ),
    "MD0147": FindingHelp(
        "A server of a Gateway terminates TLS and names no certificate. Only a gateway with `--acme` accepts it, and "
        "orders a certificate for each of its hosts. Other gateways and the control plane reject the resource.",
        "Start the gateway with `--acme EMAIL`, or set credentialName, or serverCertificate and privateKey.",
    ),
    "MD0148": FindingHelp(
        "A DestinationRule encrypts the calls to a port with the protocol HTTPS or TLS. Applications encrypt these calls "
        "themselves, so the server gets TLS inside TLS, and the calls fail or hang.",
        "If applications call `https://`, remove tls from the rule. If they call `http://`, change the protocol of the "
        "port to HTTP, and set targetPort: 443 in the ServiceEntry.",
    ),
    "MD0160": FindingHelp(
        "A resource could refuse requests, but meshd cannot carry it out: for example, an EnvoyFilter with a login, or "
        "an Ingress with the annotation auth-url. The proxies refuse all traffic that it selects.",
        "Replace it by a policy that meshd supports. If the traffic needs no protection, give the resource the "
        'annotation `meshd.dev/accept-unenforced: "true"`.',
    ),
    "MD0161": FindingHelp(
        "meshd cannot carry out a protection, and the annotation `meshd.dev/accept-unenforced` accepts this."
    ),
    "MD0162": FindingHelp(
        "A namespace or a pod has the label for Istio's ambient mode. meshd gives such pods no proxy, so they accept "
        "all callers, whatever the policies are.",
        "Give the namespace the label istio-injection=enabled, and restart its pods. If Istio still serves it, give it "
        'the annotation `meshd.dev/accept-unenforced: "true"`.',
    ),
}
