apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: meshd}
spec: {controllerName: meshd.dev/gateway-controller}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata:
  name: web
  namespace: shop
spec:
  gatewayClassName: meshd
  listeners:
  - {name: http, port: 80, protocol: HTTP}
  - {name: https, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: web}]}}
status:
  conditions: [{type: meshd.dev/OwnProxies, status: "True"}]
----------------------------------------
apiVersion: v1
kind: ServiceAccount
metadata:
  name: web-meshd
  namespace: shop
  labels:
    gateway.networking.k8s.io/gateway-name: web
    gateway.networking.k8s.io/gateway-class-name: meshd
    gateway.istio.io/managed: meshd.dev-gateway-controller
  ownerReferences:
  - apiVersion: gateway.networking.k8s.io/v1
    kind: Gateway
    name: web
    uid: 0a-uid
---
apiVersion: v1
kind: Service
metadata:
  name: web-meshd
  namespace: shop
  labels:
    gateway.networking.k8s.io/gateway-name: web
    gateway.networking.k8s.io/gateway-class-name: meshd
    gateway.istio.io/managed: meshd.dev-gateway-controller
  ownerReferences:
  - apiVersion: gateway.networking.k8s.io/v1
    kind: Gateway
    name: web
    uid: 0a-uid
spec:
  type: LoadBalancer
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
  - name: https
    port: 443
    protocol: TCP
    appProtocol: https
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web-meshd
  namespace: shop
  labels:
    gateway.networking.k8s.io/gateway-name: web
    gateway.networking.k8s.io/gateway-class-name: meshd
    gateway.istio.io/managed: meshd.dev-gateway-controller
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
        service.istio.io/canonical-name: web-meshd
        gateway.networking.k8s.io/gateway-name: web
        istio.io/gateway-name: web
        gateway.networking.k8s.io/gateway-class-name: meshd
        gateway.istio.io/managed: meshd.dev-gateway-controller
        sidecar.istio.io/inject: 'false'
        meshd.dev/proxy: gateway
      annotations:
        istio.io/rev: default
        inject.istio.io/templates: gateway
        sidecar.istio.io/status: '{"initContainers": [], "containers": ["istio-proxy"], "volumes": ["meshd-state",
          "meshd-token"], "revision": "default"}'
        prometheus.io/scrape: 'true'
        prometheus.io/port: '15090'
        prometheus.io/path: /stats/prometheus
    spec:
      serviceAccountName: web-meshd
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
        - info
        - --limit
        - drain-grace=5s
        - --label
        - gateway.istio.io/managed=meshd.dev-gateway-controller
        - --label
        - gateway.networking.k8s.io/gateway-class-name=meshd
        - --label
        - gateway.networking.k8s.io/gateway-name=web
        - --label
        - istio.io/gateway-name=web
        - --label
        - kubernetes.io/hostname=$(NODE_NAME)
        - --label
        - service.istio.io/workload-name=web-meshd
        - --label
        - sidecar.istio.io/inject=false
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
            cpu: 100m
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
