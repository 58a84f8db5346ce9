# The image of control plane, gateway and sidecars.
image: meshd:0.1.0
# Secrets of this namespace with credentials for a private registry, as in [{name: registry}]. Pods with sidecars need one
# in their own namespace.
imagePullSecrets: []
# The image from which pods with the annotation meshd.dev/envoy get Envoy. The default is Envoy's own image.
envoyImage: ""

# Whether the chart installs the resource definitions that the cluster lacks. Argo CD and `helm template` cannot see
# existing definitions: set this to false there if Istio or another controller has installed its own.
definitions: true

# Who redirects the connections of a pod to its sidecar.
#   node: the DaemonSet meshd-node. Pods with a sidecar pass the Pod Security level restricted.
#   init: an init container in each pod. Its namespace needs the level privileged.
# Without a value, a new installation uses node, and an upgrade keeps the present way.
capture: ""

node:
  resources:
    requests: {cpu: 10m, memory: 48Mi}

sidecar:
  # The resources of all sidecars and gateways that set none of their own. null removes a value.
  resources:
    requests: {cpu: 100m, memory: 64Mi}
    limits: {cpu: "2", memory: 1Gi}

# What the sidecars call the control plane's revision. With one, only namespaces and pods that name it by the label
# istio.io/rev get sidecars: for a cluster in which another mesh uses istio-injection.
revision: ""

# Whether namespaces and pods with the label istio.io/dataplane-mode=ambient get sidecars, which carry out the policies
# of waypoints. With a revision, they still need the label istio.io/rev.
ambientOnSidecars: false

# A class of Ingresses, such as nginx, that the gateway serves as ingress-nginx does (docs/kubernetes/ingress-nginx.md).
ingressNginxClass: ""

# For several clusters in one mesh (docs/operate/multi-cluster.md).
# What this cluster is called; other clusters know it by this name.
cluster: ""
# The network of its pods, if others do not reach them directly: a second gateway lets these in.
network: ""
# The IP address of a control plane in another cluster that looks after this one, too: none runs here.
remote: ""

control:
  # A Secret with a CA of your own, in the form of Istio's cacerts. Without one the control plane makes a root and keeps
  # it on its volume.
  caSecret: ""
  # More than one, so that pods start and changes arrive while one is replaced, needs a caSecret.
  replicas: 1
  # Size of that volume.
  storage: 1Gi
  trustDomain: cluster.local
  # Whether operators may change the mesh's configuration by meshd apply, delete and rollback: the control plane writes it
  # for them, in all namespaces. Without it they use kubectl.
  edits: false
  # Whether each Gateway of the Kubernetes Gateway API gets its own proxies and its own load balancer. The control plane then
  # has permission to create Deployments, Services and service accounts in all namespaces.
  deployGateways: true
  # A load balancer for clusters that have no control plane of their own.
  exposed: false
  resources:
    requests: {cpu: 100m, memory: 256Mi}
  # Environment variables with the settings of the control plane, as in [{name: MESHD_CONTROL_CERTIFICATE_TTL, value: 14d}].
  env: []
  # More volumes, for files that a setting names, as in [{name: vault-ca, configMap: {name: vault-ca}}]. The chart's own
  # volumes have the names state, tmp and cacerts.
  volumes: []
  # The directories of these volumes in the container, as in [{name: vault-ca, mountPath: /etc/vault-ca}].
  volumeMounts: []

# What becomes of an object of the mesh while no control plane can be asked: Ignore lets it in, and it is judged later.
validation:
  failurePolicy: Ignore

gateway:
  enabled: true
  # An upgrade keeps the number that kubectl or an autoscaler has set, unless this value has changed.
  replicas: 1
  # The labels by which Gateways and policies select the gateway. Yours are added to this one, or replace its value.
  # The label app is always meshd-gateway.
  podLabels:
    istio: ingressgateway
  # Whether Envoy handles the traffic of the gateway, for example to run a WasmPlugin.
  envoy: false
  # LoadBalancer, NodePort or ClusterIP.
  serviceType: LoadBalancer
  # What a cloud is told about its load balancer.
  serviceAnnotations: {}
  # Local: the gateway sees the IP addresses of clients, and not those of nodes.
  externalTrafficPolicy: ""
  # Instead of what every proxy asks for.
  resources: {}
  # Environment variables with the settings of the gateway, as in [{name: MESHD_GATEWAY_DRAIN_TIMEOUT, value: "20"}].
  env: []
