# The image of control plane, gateway and sidecars.
image: meshd:0.10.0
# Secrets of this namespace with credentials for a private registry, as in [{name: registry}]. Pods with sidecars need one
# in their own namespace.
imagePullSecrets: []
# The image from which pods with the annotation meshd.dev/envoy get Envoy. The default is Envoy's own image.
envoyImage: ""

# Whether the chart installs the resource definitions that the cluster lacks, and renews its own. Argo CD and
# `helm template` cannot see existing definitions: set this to false there if Istio or another controller has installed its own.
definitions: true
# false leaves out those of the Gateway API, for clusters that manage them, such as OpenShift.
gatewayApiDefinitions: true

# The settings of the mesh, as in {outboundTrafficPolicy: {mode: REGISTRY_ONLY}}. With a value, the chart creates the ConfigMap
# istio in istio-system, which must exist. An upgrade keeps your edits of the ConfigMap, unless this value has changed.
meshConfig: {}
# The networks in that ConfigMap, by name (docs/operate/multi-network.md).
meshNetworks: {}
# With a value, the chart refuses an installation in another namespace.
requiredNamespace: ""

# Labels and annotations of all objects and pods, except the resource definitions.
commonLabels: {}
commonAnnotations: {}

# The priority class meshd, with which control planes and gateways can displace other pods on a full cluster.
priorityClass:
  create: true

# Objects for the Prometheus Operator, which must be installed.
monitoring:
  # PodMonitors for all proxies and the control planes.
  podMonitors: false
  # A PrometheusRule with the alerts of files/alerts.yaml, except those in disabledAlerts.
  alertRules: false
  disabledAlerts: []
  # The labels by which your Prometheus selects these objects, as in {release: prometheus}.
  labels: {}

# Who redirects the connections of a pod to its sidecar.
#   node: the DaemonSet meshd-node. Pods with a sidecar pass the Pod Security level restricted.
#   init: an init container in each pod. Its namespace needs the level privileged.
# Without a value, it is node.
capture: ""

node:
  resources:
    requests: {cpu: 10m, memory: 64Mi}
  # Pods with a sidecar start only on the nodes that these values select. Without tolerations, it tolerates all taints.
  nodeSelector: {}
  tolerations: []
  affinity: {}
  podLabels: {}
  podAnnotations: {}
  # Instead of system-node-critical.
  priorityClassName: ""

sidecar:
  # The resources of all sidecars and gateways that set none of their own. null removes a value.
  # With this default memory request, a gateway requests 128Mi. A lower limit also lowers a default request.
  resources:
    requests: {cpu: 100m, memory: 96Mi}
    limits: {cpu: "2", memory: 1Gi}

# What the sidecars call the control plane's revision. With one, only namespaces and pods that name it by the label
# istio.io/rev get sidecars: for a cluster in which another mesh uses istio-injection.
revision: ""

# Whether namespaces and pods with the label istio.io/dataplane-mode=ambient get sidecars, which enforce the policies
# of waypoints. With a revision, they still need the label istio.io/rev.
ambientOnSidecars: false

# A class of Ingresses, such as nginx, that the gateway serves as ingress-nginx does (docs/kubernetes/ingress-nginx.md).
ingressNginxClass: ""
# The class of an internal ingress-nginx. A second gateway, meshd-internal-gateway, serves it.
ingressNginxInternalClass: ""
# The values of that gateway. It accepts those of gateway, except enabled.
internalGateway:
  replicas: 2
  serviceType: ClusterIP

# A gateway for calls that leave the mesh, with the label istio: egressgateway. It accepts the values of gateway.
egressGateway:
  enabled: false
  name: meshd-egress-gateway
  replicas: 2
  serviceType: ClusterIP

# More gateways by name, as in {partners: {serviceType: ClusterIP}}. Each accepts the values of gateway. Its label istio is
# its name, unless podLabels has another.
extraGateways: {}

# For several clusters in one mesh (docs/operate/multi-cluster.md).
# What this cluster is called; other clusters know it by this name.
cluster: ""
# The network of its pods, if others do not reach them directly: a second gateway lets these in.
network: ""
# The IP address of a control plane in another cluster that looks after this one, too: none runs here.
remote: ""

control:
  # A Secret with a CA of your own, in the form of Istio's cacerts. Without one, the control plane creates a root, and keeps
  # it in the Secret meshd-state.
  caSecret: ""
  # Whether the control plane creates a root if that Secret does not exist at its start.
  caSecretOptional: false
  # Whether a proxy gets keys from Secrets only if its service account may list Secrets, as in Istio. The gateways of
  # this chart and those of the Gateway API need no Role.
  secretRbac: true
  # Other service accounts that need no Role, as NAMESPACE/NAME.
  secretReaders: []
  # A Secret whose key `url` has the URL of a webhook, such as Slack's. Incidents and failed Rollouts are posted there.
  notifySecret: ""
  replicas: 2
  # The ID of a root whose key is lost. The control plane then creates a new CA (docs/kubernetes/state.md).
  abandonRoot: ""
  # meshConfig.trustDomain has priority.
  trustDomain: cluster.local
  # Whether operators may change the mesh's configuration by meshd apply, delete and rollback: the control plane writes it
  # for them, in all namespaces. Without it they use kubectl.
  edits: false
  # Whether each Gateway of the Kubernetes Gateway API gets its own proxies and its own load balancer. The control plane then
  # has permission to create Deployments, Services and service accounts in all namespaces.
  deployGateways: true
  # A load balancer for machines outside the cluster, and for clusters that have no control plane of their own.
  exposed: false
  resources:
    requests: {cpu: 100m, memory: 256Mi}
  # Environment variables with the settings of the control plane, as in [{name: MESHD_CONTROL_CERTIFICATE_TTL, value: 14d}].
  env: []
  # More volumes, for files that a setting names, as in [{name: vault-ca, configMap: {name: vault-ca}}]. The chart's own
  # volumes have the names state, tmp, cacerts and notify-url.
  volumes: []
  # The directories of these volumes in the container, as in [{name: vault-ca, mountPath: /etc/vault-ca}].
  volumeMounts: []
  # More labels and annotations of the pods.
  podLabels: {}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  # Without a podAntiAffinity here, the pods prefer different nodes.
  affinity: {}
  # Without a value, the pods prefer different zones.
  topologySpreadConstraints: []
  # Instead of the chart's priority class.
  priorityClassName: ""
  # Also accepts minAvailable, which has priority.
  podDisruptionBudget: {enabled: true, maxUnavailable: 1}
  # A HorizontalPodAutoscaler instead of replicas.
  autoscaling: {enabled: false, minReplicas: 2, maxReplicas: 5, targetCPUUtilizationPercentage: 80}

# What becomes of an object of the mesh while no control plane can be asked: Ignore lets it in, and it is validated later.
validation:
  failurePolicy: Ignore

gateway:
  enabled: true
  # The name of its objects, instead of meshd-gateway. A new name creates a new load balancer.
  name: ""
  # The name of its service account, if that differs.
  serviceAccount: ""
  # An upgrade keeps the number that kubectl or an autoscaler has set, unless this value has changed.
  replicas: 2
  # The labels by which Gateways and policies select the gateway. Yours are added to this one, or replace its value.
  # The label app is always the gateway's name.
  podLabels:
    istio: ingressgateway
  # Whether Envoy handles the traffic of the gateway, for example to run a WasmPlugin.
  envoy: false
  # LoadBalancer, NodePort or ClusterIP.
  serviceType: LoadBalancer
  # Ports of the Service instead of 80 and 443, as in [{name: http, port: 80, targetPort: 8080}].
  ports: []
  # More ports of the Service, for TCP servers or tcp-services, as in [{port: 22, nodePort: 30022}].
  extraPorts: []
  # Accepts the tunnels of machines behind NAT and of `meshd intercept`. The value is the address at which they reach the
  # Service, as in edge.example.com:15009. They also need control.exposed. With NodePort, choose a port for nodes.
  tunnels: ""
  # What a cloud is told about its load balancer.
  serviceAnnotations: {}
  serviceLabels: {}
  # More fields of the Service, as in {loadBalancerIP: 203.0.113.7, loadBalancerSourceRanges: [198.51.100.0/24]}.
  serviceSpec: {}
  # PreferDualStack gives the Service an IPv4 and an IPv6 address.
  ipFamilyPolicy: ""
  # Local: the gateway sees the IP addresses of clients, and not those of nodes.
  externalTrafficPolicy: ""
  # Instead of what every proxy asks for.
  resources: {}
  # Environment variables with the settings of the gateway, as in [{name: MESHD_GATEWAY_DRAIN_TIMEOUT, value: "20"}].
  env: []
  # The time for a gateway to stop. null is the default of Kubernetes, 30.
  terminationGracePeriodSeconds: null
  # The annotations of sidecar injection have no effect here: use env.
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  # Without a podAntiAffinity here, the pods prefer different nodes.
  affinity: {}
  # Without a value, the pods prefer different zones.
  topologySpreadConstraints: []
  # Instead of the chart's priority class.
  priorityClassName: ""
  # Also accepts minAvailable, which has priority.
  podDisruptionBudget: {enabled: true, maxUnavailable: 1}
  # A HorizontalPodAutoscaler instead of replicas.
  autoscaling: {enabled: false, minReplicas: 2, maxReplicas: 5, targetCPUUtilizationPercentage: 80}
