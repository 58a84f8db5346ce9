apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: internal}
spec:
  controllerName: meshd.dev/gateway-controller
  parametersRef: {group: "", kind: ConfigMap, name: internal-gateways, namespace: meshd-system}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: internal-gateways, namespace: meshd-system}
data:
  deployment: |
    spec:
      replicas: 2
      template:
        spec:
          nodeSelector: {zone: inside}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: small, namespace: shop}
data:
  deployment: |
    spec:
      replicas: null
      template:
        spec:
          containers:
          - name: istio-proxy
            resources:
              requests: {cpu: 20m}
            env:
            - {name: MESHD_GATEWAY_ACCESS_LOG, value: "off"}
  service: |
    spec:
      ports:
      - {port: 80, nodePort: 30080}
      externalTrafficPolicy: Local
  horizontalPodAutoscaler: |
    spec: {minReplicas: 2, maxReplicas: 5}
  podDisruptionBudget: |
    spec: {minAvailable: 1}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata:
  name: web
  namespace: shop
  labels: {app: not-copied}
  annotations:
    networking.istio.io/service-type: NodePort
    gateway.istio.io/name-override: web-door
    gateway.istio.io/service-account: web
    sidecar.istio.io/logLevel: debug
spec:
  gatewayClassName: internal
  infrastructure:
    labels: {team: shop, gateway.networking.k8s.io/gateway-name: not-copied}
    annotations: {example.com/cost-centre: "7"}
    parametersRef: {group: "", kind: ConfigMap, name: small}
  listeners:
  - {name: http, port: 80, protocol: HTTP}
status:
  conditions: [{type: meshd.dev/OwnProxies, status: "True"}]
----------------------------------------
apiVersion: v1
kind: ServiceAccount
metadata:
  name: web
  namespace: shop
  labels:
    team: shop
    gateway.networking.k8s.io/gateway-name: web
    gateway.networking.k8s.io/gateway-class-name: internal
    gateway.istio.io/managed: meshd.dev-gateway-controller
  annotations:
    example.com/cost-centre: '7'
  ownerReferences:
  - apiVersion: gateway.networking.k8s.io/v1
    kind: Gateway
    name: web
    uid: 0a-uid
---
apiVersion: v1
kind: Service
metadata:
  name: web-door
  namespace: shop
  labels:
    team: shop
    gateway.networking.k8s.io/gateway-name: web
    gateway.networking.k8s.io/gateway-class-name: internal
    gateway.istio.io/managed: meshd.dev-gateway-controller
  annotations:
    example.com/cost-centre: '7'
  ownerReferences:
  - apiVersion: gateway.networking.k8s.io/v1
    kind: Gateway
    name: web
    uid: 0a-uid
spec:
  type: NodePort
  selector:
    gateway.networking.k8s.io/gateway-name: web
  ports:
  - name: status-port
    port: 15021
    protocol: TCP
    appProtocol: tcp
  - name: http
    port: 80
    protocol: TCP
    appProtocol: http
    nodePort: 30080
  externalTrafficPolicy: Local
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web-door
  namespace: shop
  labels:
    team: shop
    gateway.networking.k8s.io/gateway-name: web
    gateway.networking.k8s.io/gateway-class-name: internal
    gateway.istio.io/managed: meshd.dev-gateway-controller
  annotations:
    example.com/cost-centre: '7'
  ownerReferences:
  - apiVersion: gateway.networking.k8s.io/v1
    kind: Gateway
    name: web
    uid: 0a-uid
spec:
  selector:
    matchLabels:
      gateway.networking.k8s.io/gateway-name: web
  template:
    metadata:
      labels:
        service.istio.io/canonical-revision: latest
        service.istio.io/canonical-name: web-door
        team: shop
        gateway.networking.k8s.io/gateway-name: web
        istio.io/gateway-name: web
        gateway.networking.k8s.io/gateway-class-name: internal
        gateway.istio.io/managed: meshd.dev-gateway-controller
        sidecar.istio.io/inject: 'false'
        meshd.dev/proxy: gateway
      annotations:
        istio.io/rev: default
        sidecar.istio.io/logLevel: debug
        example.com/cost-centre: '7'
        inject.istio.io/templates: gateway
        sidecar.istio.io/status: '{"initContainers": [], "containers": ["istio-proxy"], "volumes": ["meshd-state",
          "meshd-token"], "revision": "default"}'
        prometheus.io/scrape: 'true'
        prometheus.io/port: '15090'
        prometheus.io/path: /stats/prometheus
    spec:
      serviceAccountName: web
      securityContext:
        seccompProfile:
          type: RuntimeDefault
        sysctls:
        - name: net.ipv4.ip_unprivileged_port_start
          value: '0'
      containers:
      - name: istio-proxy
        image: meshd:0.1.0
        args:
        - gateway
        - --control
        - https://meshd-control.meshd-system.svc:15012
        - --ca-hash
        - sha256:1234
        - --token-file
        - /var/run/secrets/meshd-token/token
        - --state
        - /var/lib/meshd/proxy
        - --namespace
        - $(POD_NAMESPACE)
        - --service-account
        - $(SERVICE_ACCOUNT)
        - --log-level
        - debug
        - --limit
        - drain-grace=5s
        - --label
        - gateway.istio.io/managed=meshd.dev-gateway-controller
        - --label
        - gateway.networking.k8s.io/gateway-class-name=internal
        - --label
        - gateway.networking.k8s.io/gateway-name=web
        - --label
        - istio.io/gateway-name=web
        - --label
        - kubernetes.io/hostname=$(NODE_NAME)
        - --label
        - service.istio.io/workload-name=web-door
        - --label
        - sidecar.istio.io/inject=false
        - --label
        - team=shop
        env:
        - name: HOME
          value: /var/lib/meshd
        - name: MESHD_RUNTIME_DIR
          value: /var/lib/meshd/run
        - name: MESHD_GATEWAY_ISTIO_METRICS
          value: :15020
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              fieldPath: metadata.namespace
        - name: SERVICE_ACCOUNT
          valueFrom:
            fieldRef:
              fieldPath: spec.serviceAccountName
        - name: POD_IP
          valueFrom:
            fieldRef:
              fieldPath: status.podIP
        - name: NODE_NAME
          valueFrom:
            fieldRef:
              fieldPath: spec.nodeName
        - name: MESHD_GATEWAY_ACCESS_LOG
          value: 'off'
        ports:
        - name: http-envoy-prom
          containerPort: 15090
          protocol: TCP
        startupProbe:
          httpGet:
            path: /healthz/ready?wait=true
            port: 15021
          timeoutSeconds: 3
          periodSeconds: 1
          failureThreshold: 600
        readinessProbe:
          httpGet:
            path: /healthz/ready
            port: 15021
          timeoutSeconds: 3
          periodSeconds: 15
          failureThreshold: 4
        resources:
          requests:
            cpu: 20m
            memory: 128Mi
          limits:
            cpu: '2'
            memory: 1Gi
        securityContext:
          runAsUser: 1337
          runAsGroup: 1337
          runAsNonRoot: true
          capabilities:
            drop:
            - ALL
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
        volumeMounts:
        - name: meshd-state
          mountPath: /var/lib/meshd
        - name: meshd-token
          mountPath: /var/run/secrets/meshd-token
          readOnly: true
      volumes:
      - name: meshd-state
        emptyDir: {}
      - name: meshd-token
        projected:
          sources:
          - serviceAccountToken:
              path: token
              audience: meshd
              expirationSeconds: 43200
      nodeSelector:
        zone: inside
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: web-door
  namespace: shop
  labels:
    team: shop
    gateway.networking.k8s.io/gateway-name: web
    gateway.networking.k8s.io/gateway-class-name: internal
    gateway.istio.io/managed: meshd.dev-gateway-controller
  annotations:
    example.com/cost-centre: '7'
  ownerReferences:
  - apiVersion: gateway.networking.k8s.io/v1
    kind: Gateway
    name: web
    uid: 0a-uid
spec:
  scaleTargetRef:
    apiVersion: apps/v1
    kind: Deployment
    name: web-door
  maxReplicas: 5
  minReplicas: 2
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: web-door
  namespace: shop
  labels:
    team: shop
    gateway.networking.k8s.io/gateway-name: web
    gateway.networking.k8s.io/gateway-class-name: internal
    gateway.istio.io/managed: meshd.dev-gateway-controller
  annotations:
    example.com/cost-centre: '7'
  ownerReferences:
  - apiVersion: gateway.networking.k8s.io/v1
    kind: Gateway
    name: web
    uid: 0a-uid
spec:
  selector:
    matchLabels:
      gateway.networking.k8s.io/gateway-name: web
  minAvailable: 1
