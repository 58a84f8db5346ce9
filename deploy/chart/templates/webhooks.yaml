{{- /* AKS adds to the selectors of webhooks, and Helm 4 then refuses an upgrade. The annotation stops this, and the
selectors exclude the namespaces of the system by themselves, as GKE and AKS require. */}}
{{- $metadata := include "meshd.metadata" (list . dict (dict "admissions.enforcer/disabled" "true")) }}
{{- if not .Values.remote }}
# caBundle is written by the control plane.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata:
  name: meshd
  {{- $metadata }}
webhooks:
- name: validation.meshd.dev
  clientConfig:
    service:
      name: meshd-control
      namespace: {{ .Release.Namespace }}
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
  failurePolicy: {{ .Values.validation.failurePolicy }}
  sideEffects: None
  admissionReviewVersions: [v1]
# Kinds of Kubernetes itself only get warnings, and never depend on a control plane.
- name: warnings.meshd.dev
  clientConfig:
    service:
      name: meshd-control
      namespace: {{ .Release.Namespace }}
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
---
{{- end }}
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata:
  name: meshd{{ if .Values.remote }}-remote{{ end }}
  {{- $metadata }}
webhooks:
# Namespaces that name a revision
- name: rev.namespace.injection.sidecars.meshd.dev
  clientConfig: &client
    service:
      name: meshd-control
      namespace: {{ .Release.Namespace }}
      path: /inject{{ if .Values.remote }}/cluster/{{ .Values.cluster }}{{ if .Values.network }}/net/{{ .Values.network }}{{ end }}/capture/{{ include "meshd.capture" . }}{{ end }}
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
    - {key: istio.io/rev, operator: In, values: [{{ .Values.revision | default "default" | quote }}]}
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
    - {key: istio.io/rev, operator: In, values: [{{ .Values.revision | default "default" | quote }}]}
{{- if not .Values.revision }}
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
{{- if .Values.ambientOnSidecars }}
# Namespaces in ambient mode. Istio protects their pods whatever the labels for sidecars and revisions say.
- name: ambient.namespace.injection.sidecars.meshd.dev
  clientConfig: *client
  rules: *pods
  failurePolicy: Fail
  sideEffects: None
  admissionReviewVersions: [v1]
  namespaceSelector:
    matchExpressions:
    - {key: istio.io/dataplane-mode, operator: In, values: [ambient]}
    - {key: kubernetes.io/metadata.name, operator: NotIn, values: [{{ .Release.Namespace | quote }}]}
    - *notSystem
    - *notAks
  objectSelector:
    matchExpressions:
    - {key: istio.io/dataplane-mode, operator: NotIn, values: [none]}
    - {key: meshd.dev/proxy, operator: DoesNotExist}
# Pods in ambient mode, in other namespaces
- name: ambient.object.injection.sidecars.meshd.dev
  clientConfig: *client
  rules: *pods
  failurePolicy: Fail
  sideEffects: None
  admissionReviewVersions: [v1]
  namespaceSelector:
    matchExpressions:
    - {key: istio.io/dataplane-mode, operator: NotIn, values: [ambient]}
    - {key: kubernetes.io/metadata.name, operator: NotIn, values: [{{ .Release.Namespace | quote }}]}
    - *notSystem
    - *notAks
  objectSelector:
    matchExpressions:
    - {key: istio.io/dataplane-mode, operator: In, values: [ambient]}
    - {key: meshd.dev/proxy, operator: DoesNotExist}
{{- end }}
{{- end }}
