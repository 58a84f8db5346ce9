# Generated from deploy/chart with `python -m tools.chart`. Edit the chart, not this file.
apiVersion: v1
kind: Namespace
metadata:
  name: meshd-system
  labels:
    # For the DaemonSet meshd-node.
    pod-security.kubernetes.io/enforce: privileged
---
# On a full cluster, other pods make room for control planes and gateways. GKE refuses the classes of the system here.
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: meshd
  annotations:
    argocd.argoproj.io/sync-wave: "-1"
value: 1000000000
description: The control planes and gateways of meshd.
---
# GKE allows this priority outside of kube-system only with a quota.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: meshd-node
  namespace: meshd-system
spec:
  hard:
    pods: "10000"
  scopeSelector:
    matchExpressions:
    - {scopeName: PriorityClass, operator: In, values: [system-node-critical]}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: meshd-control
  namespace: meshd-system
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app: meshd-control
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: meshd-gateway
  namespace: meshd-system
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app: meshd-gateway
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: meshd-control
  namespace: meshd-system
  annotations:
    argocd.argoproj.io/sync-wave: "-1"
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: meshd-gateway
  namespace: meshd-system
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: meshd-node
  namespace: meshd-system
---
# The control plane writes the hash of the root certificate and the mesh's settings for a pod with these labels.
apiVersion: v1
kind: ConfigMap
metadata:
  name: meshd-gateway
  namespace: meshd-system
  labels:
    app: meshd-gateway
    istio: ingressgateway
    meshd.dev/proxy: gateway
    service.istio.io/canonical-name: meshd-gateway
    service.istio.io/canonical-revision: latest
    sidecar.istio.io/inject: "false"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: meshd-control
  annotations:
    argocd.argoproj.io/sync-wave: "-1"
rules:
- apiGroups: [""]
  resources: [namespaces, services, pods, nodes, configmaps, secrets]  # secrets: certificates of gateways
  verbs: [list, watch]
- apiGroups: [""]
  resources: [events]  # why a pod does not start
  verbs: [list]
- apiGroups: [apps]
  resources: [deployments, replicasets, statefulsets, daemonsets]  # pods that cannot be created
  verbs: [list, watch]
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices]
  verbs: [list, watch]
- apiGroups: [networking.k8s.io]
  resources: [ingresses, ingressclasses]
  verbs: [list, watch]
- apiGroups:
  - networking.istio.io
  - security.istio.io
  - telemetry.istio.io
  - extensions.istio.io
  - config.istio.io
  - gateway.networking.k8s.io
  - meshd.dev
  resources: ["*"]
  verbs: [list, watch]
# How the objects of the Gateway API stand, written into their status
- apiGroups: [gateway.networking.k8s.io]
  resources:
  - gatewayclasses
  - gateways
  - listenersets
  - httproutes
  - grpcroutes
  - tlsroutes
  - tcproutes
  - backendtlspolicies
  verbs: [get]
- apiGroups: [gateway.networking.k8s.io]
  resources:
  - gatewayclasses/status
  - gateways/status
  - listenersets/status
  - httproutes/status
  - grpcroutes/status
  - tlsroutes/status
  - tcproutes/status
  - backendtlspolicies/status
  verbs: [update]
# The addresses of the gateway, written into the status of Ingresses
- apiGroups: [networking.k8s.io]
  resources: [ingresses]
  verbs: [get]
- apiGroups: [networking.k8s.io]
  resources: [ingresses/status]
  verbs: [update]
# The status and Events of Rollouts, and the versions that their Deployments want
- apiGroups: [meshd.dev]
  resources: [rollouts]
  verbs: [get]
- apiGroups: [meshd.dev]
  resources: [rollouts/status]
  verbs: [update]
- apiGroups: [""]
  resources: [events]
  verbs: [create]
- apiGroups: [apps]
  resources: [deployments, replicasets]
  verbs: [get, list, watch]
# The proxies that each Gateway of the Gateway API gets
- apiGroups: [gateway.networking.k8s.io]
  resources: [gatewayclasses]
  verbs: [create]
- apiGroups: [""]
  resources: [serviceaccounts, services]
  verbs: [list, create, patch, delete]
- apiGroups: [apps]
  resources: [deployments]
  verbs: [list, create, patch, delete]
- apiGroups: [autoscaling]
  resources: [horizontalpodautoscalers]
  verbs: [list, create, patch, delete]
- apiGroups: [policy]
  resources: [poddisruptionbudgets]
  verbs: [list, create, patch, delete]
# Whose the tokens are that sidecars join with
- apiGroups: [authentication.k8s.io]
  resources: [tokenreviews]
  verbs: [create]
# Whether the service account of a proxy may list Secrets
- apiGroups: [authorization.k8s.io]
  resources: [subjectaccessreviews]
  verbs: [create]
# The certificate by which the API server knows the webhooks
- apiGroups: [admissionregistration.k8s.io]
  resources: [mutatingwebhookconfigurations, validatingwebhookconfigurations]
  resourceNames: [meshd]
  verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: meshd-node
rules:
# For a pod whose connections cannot be redirected.
- apiGroups: [""]
  resources: [events]
  verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: meshd-control
  annotations:
    argocd.argoproj.io/sync-wave: "-1"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: meshd-control
subjects:
- kind: ServiceAccount
  name: meshd-control
  namespace: meshd-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: meshd-node
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: meshd-node}
subjects:
- {kind: ServiceAccount, name: meshd-node, namespace: meshd-system}
---
# In its own namespace. Of several control planes one writes: the one that holds a Lease
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: meshd-control
  namespace: meshd-system
  annotations:
    argocd.argoproj.io/sync-wave: "-1"
rules:
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [get, list, create, update, delete]
# The CA and the other state
- apiGroups: [""]
  resources: [secrets]
  verbs: [get, create, delete]
- apiGroups: [""]
  resources: [secrets]
  resourceNames: [meshd-state]
  verbs: [update]
# Gateways that were there before the webhook are made anew
- apiGroups: [""]
  resources: [pods]
  verbs: [list, delete]
# The environment variables of the chart's gateways
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: [meshd-gateway, meshd-internal-gateway, meshd-eastwest]
  verbs: [update]
---
# OpenShift admits hostPID only with this right. It has no effect in other clusters.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: meshd-node
  namespace: meshd-system
rules:
- apiGroups: [security.openshift.io]
  resources: [securitycontextconstraints]
  resourceNames: [privileged]
  verbs: [use]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: meshd-control
  namespace: meshd-system
  annotations:
    argocd.argoproj.io/sync-wave: "-1"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: meshd-control
subjects:
- kind: ServiceAccount
  name: meshd-control
  namespace: meshd-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: meshd-node
  namespace: meshd-system
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: meshd-node}
subjects:
- {kind: ServiceAccount, name: meshd-node, namespace: meshd-system}
---
apiVersion: v1
kind: Service
metadata:
  name: meshd-control
  namespace: meshd-system
spec:
  selector:
    app: meshd-control
  # A proxy stays with one control plane, which knows its state.
  sessionAffinity: ClientIP
  ports:
  - name: https-api
    port: 15012
  - name: https-webhooks
    port: 443
    targetPort: 15017
  - name: http-console
    port: 15014
---
apiVersion: v1
kind: Service
metadata:
  name: meshd-gateway
  namespace: meshd-system
spec:
  type: LoadBalancer
  # external-dns finds the address of a Gateway at the Service whose selector contains that of the Gateway.
  selector:
    app: meshd-gateway
    istio: ingressgateway
  ports:
  - name: http
    port: 80
  - name: https
    port: 443
---
# Redirects the connections of each pod with a sidecar. It needs the API server only for Events.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: meshd-node
  namespace: meshd-system
spec:
  selector:
    matchLabels:
      app: meshd-node
  updateStrategy:
    rollingUpdate:
      maxUnavailable: 25%
  template:
    metadata:
      labels:
        app: meshd-node
        sidecar.istio.io/inject: "false"
      annotations:
        container.apparmor.security.beta.kubernetes.io/node: unconfined
    spec:
      serviceAccountName: meshd-node
      # Kubernetes copies the name to this old field. A rollback to a chart without the account must remove both.
      serviceAccount: meshd-node
      # It finds the sidecars among the processes of the node.
      hostPID: true
      # It needs no address, and starts before the network plugin.
      hostNetwork: true
      # No pod with a sidecar starts on a node without it.
      priorityClassName: system-node-critical
      tolerations: [{"operator":"Exists"}]
      nodeSelector:
        kubernetes.io/os: linux
      terminationGracePeriodSeconds: 5
      containers:
      - name: node
        image: meshd:0.10.0
        args: [capture, node]
        env:
        - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        resources: {"requests":{"cpu":"10m","memory":"64Mi"}}
        # The program creates this file ten times a second, unless it hangs.
        startupProbe: {exec: {command: [rm, /dev/shm/meshd-node]}, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 90}
        livenessProbe: {exec: {command: [rm, /dev/shm/meshd-node]}, periodSeconds: 5, timeoutSeconds: 5, failureThreshold: 3}
        securityContext:
          privileged: false
          capabilities:
            drop: [ALL]
            add:
            - SYS_PTRACE  # opens the namespaces of a process
            - SYS_ADMIN  # enters them
            - NET_ADMIN  # installs the rules
            - NET_RAW  # for the same purpose
            - KILL  # ends its own child, which has another user in a pod with hostUsers: false
          seccompProfile: {type: RuntimeDefault}
          # The default profiles of SELinux and AppArmor forbid access to the processes of other containers.
          seLinuxOptions: {type: spc_t, level: s0}
          runAsUser: 0
          runAsGroup: 0
          readOnlyRootFilesystem: true
        volumeMounts:
        - {name: pod-logs, mountPath: /var/log/pods, readOnly: true}
      volumes:
      # The names of these directories give the name of a pod for its Event.
      - {name: pod-logs, hostPath: {path: /var/log/pods}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: meshd-control
  namespace: meshd-system
  annotations:
    argocd.argoproj.io/sync-wave: "-1"
    meshd.dev/replicas: "2"
spec:
  replicas: 2
  # An old pod ends only when a new one is ready. Without both numbers, a rollback to the type Recreate fails.
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  selector:
    matchLabels:
      app: meshd-control
  template:
    metadata:
      labels:
        app: meshd-control
        sidecar.istio.io/inject: "false"
      annotations:
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: state,tmp
        prometheus.io/port: "15014"
        prometheus.io/scrape: "true"
    spec:
      serviceAccountName: meshd-control
      priorityClassName: "meshd"
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app: meshd-control
              matchLabelKeys:
              - pod-template-hash
              topologyKey: kubernetes.io/hostname
            weight: 100
      topologySpreadConstraints:
      - labelSelector:
          matchLabels:
            app: meshd-control
        matchLabelKeys:
        - pod-template-hash
        maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: ScheduleAnyway
      securityContext:
        seccompProfile:
          type: RuntimeDefault
      containers:
      - name: control
        image: meshd:0.10.0
        args:
        - control
        - --store=kubernetes://
        - --state=/var/lib/meshd/control
        - --state-secret=meshd-system/meshd-state
        - --listen=:15012
        - --console=:15014
        - --private-console
        - --webhooks=:15017
        - --webhook-service=meshd-system/meshd-control
        - --proxy-image=meshd:0.10.0
        - --capture=node
        - "--proxy-resources={\"limits\":{\"cpu\":\"2\",\"memory\":\"1Gi\"},\"requests\":{\"cpu\":\"100m\",\"memory\":\"96Mi\"}}"
        - --secret-rbac
        - --secret-reader=meshd-system/meshd-gateway
        - --revision=default
        - --trust-domain=cluster.local
        env:
        - {name: HOME, value: /var/lib/meshd}
        - {name: MESHD_RUNTIME_DIR, value: /tmp/meshd}
        - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        ports:
        - containerPort: 15012
        - containerPort: 15014
          name: http-console
        - containerPort: 15017
        readinessProbe:
          httpGet:
            path: /ready
            port: 15014
          # No pod with a sidecar starts before.
          periodSeconds: 1
          timeoutSeconds: 5
        # It serves until all nodes know that it stops.
        lifecycle:
          preStop:
            exec:
              command: [sleep, "5"]
        terminationMessagePolicy: FallbackToLogsOnError
        resources: {"requests":{"cpu":"100m","memory":"256Mi"}}
        securityContext:
          runAsNonRoot: true
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        volumeMounts:
        - name: state
          mountPath: /var/lib/meshd
        - name: tmp
          mountPath: /tmp
      volumes:
      - name: tmp
        emptyDir: {}
      - name: state
        emptyDir: {}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: meshd-gateway
  namespace: meshd-system
  labels:
    app: meshd-gateway
    istio: ingressgateway
  annotations:
    meshd.dev/replicas: "2"
spec:
  replicas: 2
  selector:
    matchLabels:
      app: meshd-gateway
  template:
    metadata:
      labels:
        app: meshd-gateway
        istio: ingressgateway
        meshd.dev/proxy: gateway
        service.istio.io/canonical-name: meshd-gateway
        service.istio.io/canonical-revision: latest
        sidecar.istio.io/inject: "false"
      annotations:
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: meshd-state
        meshd.dev/trust-domain: cluster.local
        prometheus.io/path: /stats/prometheus
        prometheus.io/port: "15090"
        prometheus.io/scrape: "true"
    spec:
      serviceAccountName: meshd-gateway
      priorityClassName: "meshd"
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app: meshd-gateway
              matchLabelKeys:
              - pod-template-hash
              topologyKey: kubernetes.io/hostname
            weight: 100
      topologySpreadConstraints:
      - labelSelector:
          matchLabels:
            app: meshd-gateway
        matchLabelKeys:
        - pod-template-hash
        maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: ScheduleAnyway
      securityContext:
        seccompProfile:
          type: RuntimeDefault
        # Ports 80 and 443 without being root
        sysctls:
        - name: net.ipv4.ip_unprivileged_port_start
          value: "0"
      containers:
      - name: istio-proxy
        image: meshd:0.10.0
        imagePullPolicy: IfNotPresent
        args:
        - gateway
        - --control=https://meshd-control.meshd-system.svc:15012
        - --token-file=/var/run/secrets/meshd-token/token
        - --state=/var/lib/meshd/proxy
        - --namespace=$(POD_NAMESPACE)
        - --service-account=$(SERVICE_ACCOUNT)
        - --limit=drain-grace=$(DRAIN_GRACE)
        - --label=app=meshd-gateway
        - --label=istio=ingressgateway
        - --label=kubernetes.io/hostname=$(NODE_NAME)
        - --label=service.istio.io/workload-name=meshd-gateway
        - --label=sidecar.istio.io/inject=false
        envFrom:
        - configMapRef: {name: meshd-gateway}
        env:
        # The container waits until this key exists.
        - name: MESHD_GATEWAY_CA_HASH
          valueFrom: {configMapKeyRef: {name: meshd-gateway, key: MESHD_GATEWAY_CA_HASH}}
        - {name: HOME, value: /var/lib/meshd}
        - {name: MESHD_GATEWAY_ISTIO_METRICS, value: ":15020"}
        - {name: MESHD_RUNTIME_DIR, value: /var/lib/meshd/run}
        - {name: MESHD_GATEWAY_PROXY_CONFIG, valueFrom: {fieldRef: {fieldPath: "metadata.annotations['proxy.istio.io/config']"}}}
        - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
        - {name: SERVICE_ACCOUNT, valueFrom: {fieldRef: {fieldPath: spec.serviceAccountName}}}
        ports:
        - {name: http-envoy-prom, containerPort: 15090, protocol: TCP}
        # A restart reads the ConfigMap again, which has changed if the mesh has a new CA.
        startupProbe:
          httpGet: {path: "/healthz/ready?wait=true", port: 15021}
          timeoutSeconds: 3
          periodSeconds: 1
          failureThreshold: 60
        readinessProbe:
          httpGet: {path: /healthz/ready, port: 15021}
          timeoutSeconds: 3
          periodSeconds: 15
          failureThreshold: 4
        resources: {"limits":{"cpu":"2","memory":"1Gi"},"requests":{"cpu":"100m","memory":"128Mi"}}
        securityContext:
          runAsNonRoot: true
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        volumeMounts:
        - {name: meshd-state, mountPath: /var/lib/meshd}
        - {name: meshd-token, mountPath: /var/run/secrets/meshd-token, readOnly: true}
      volumes:
      - name: meshd-state
        emptyDir: {}
      - name: meshd-token
        projected:
          sources:
          - serviceAccountToken: {path: token, audience: meshd, expirationSeconds: 43200}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata:
  name: meshd
  annotations:
    admissions.enforcer/disabled: "true"
webhooks:
# Namespaces that name a revision
- name: rev.namespace.injection.sidecars.meshd.dev
  clientConfig: &client
    service:
      name: meshd-control
      namespace: meshd-system
      path: /inject
  rules: &pods
  - operations: [CREATE]
    apiGroups: [""]
    apiVersions: [v1]
    resources: [pods]
  failurePolicy: Fail
  sideEffects: None
  admissionReviewVersions: [v1]
  namespaceSelector:
    matchExpressions:
    - {key: istio.io/rev, operator: In, values: ["default"]}
    - {key: istio-injection, operator: DoesNotExist}
    - &notSystem {key: kubernetes.io/metadata.name, operator: NotIn, values: [kube-system, kube-public, kube-node-lease]}
    - &notAks {key: kubernetes.azure.com/managedby, operator: NotIn, values: [aks]}
  objectSelector:
    matchExpressions:
    - {key: sidecar.istio.io/inject, operator: NotIn, values: ["false"]}
# Pods that name one, in namespaces that say nothing
- name: rev.object.injection.sidecars.meshd.dev
  clientConfig: *client
  rules: *pods
  failurePolicy: Fail
  sideEffects: None
  admissionReviewVersions: [v1]
  namespaceSelector:
    matchExpressions:
    - {key: istio.io/rev, operator: DoesNotExist}
    - {key: istio-injection, operator: DoesNotExist}
    - *notSystem
    - *notAks
  objectSelector:
    matchExpressions:
    - {key: sidecar.istio.io/inject, operator: NotIn, values: ["false"]}
    - {key: istio.io/rev, operator: In, values: ["default"]}
# Namespaces with istio-injection=enabled
- name: namespace.injection.sidecars.meshd.dev
  clientConfig: *client
  rules: *pods
  failurePolicy: Fail
  sideEffects: None
  admissionReviewVersions: [v1]
  namespaceSelector:
    matchExpressions:
    - {key: istio-injection, operator: In, values: [enabled]}
    - *notSystem
    - *notAks
  objectSelector:
    matchExpressions:
    - {key: sidecar.istio.io/inject, operator: NotIn, values: ["false"]}
# Pods that ask for it, in namespaces that say nothing
- name: object.injection.sidecars.meshd.dev
  clientConfig: *client
  rules: *pods
  failurePolicy: Fail
  sideEffects: None
  admissionReviewVersions: [v1]
  namespaceSelector:
    matchExpressions:
    - {key: istio-injection, operator: DoesNotExist}
    - {key: istio.io/rev, operator: DoesNotExist}
    - *notSystem
    - *notAks
  objectSelector:
    matchExpressions:
    - {key: sidecar.istio.io/inject, operator: In, values: ["true"]}
    - {key: istio.io/rev, operator: DoesNotExist}
---
# caBundle is written by the control plane.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata:
  name: meshd
  annotations:
    admissions.enforcer/disabled: "true"
webhooks:
- name: validation.meshd.dev
  clientConfig:
    service:
      name: meshd-control
      namespace: meshd-system
      path: /validate
  rules:
  - operations: [CREATE, UPDATE]
    apiGroups:
    - networking.istio.io
    - security.istio.io
    - telemetry.istio.io
    - extensions.istio.io
    - config.istio.io
    - gateway.networking.k8s.io
    - meshd.dev
    apiVersions: ["*"]
    resources: ["*"]
  failurePolicy: Ignore
  sideEffects: None
  admissionReviewVersions: [v1]
# Kinds of Kubernetes itself only get warnings, and never depend on a control plane.
- name: warnings.meshd.dev
  clientConfig:
    service:
      name: meshd-control
      namespace: meshd-system
      path: /validate
  rules:
  - {operations: [CREATE, UPDATE], apiGroups: [networking.k8s.io], apiVersions: [v1], resources: [ingresses]}
  - {operations: [CREATE, UPDATE], apiGroups: [""], apiVersions: [v1], resources: [configmaps]}
  matchConditions:
  - name: configures-proxies
    expression: >-
      request.kind.kind == 'Ingress' ? has(object.metadata.annotations) :
      has(object.metadata.name) && (object.metadata.name == 'istio' || object.metadata.name.endsWith('nginx-controller'))
  failurePolicy: Ignore
  timeoutSeconds: 2
  sideEffects: None
  admissionReviewVersions: [v1]
