{{- if eq (include "meshd.capture" .) "node" }}
{{- $values := .Values.node | default dict }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: meshd-node
  namespace: {{ .Release.Namespace }}
  {{- include "meshd.metadata" (list .) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: meshd-node
  {{- include "meshd.metadata" (list .) }}
rules:
# For a pod whose connections cannot be redirected.
- apiGroups: [""]
  resources: [events]
  verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: meshd-node
  {{- include "meshd.metadata" (list .) }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: meshd-node}
subjects:
- {kind: ServiceAccount, name: meshd-node, namespace: {{ .Release.Namespace }}}
---
# OpenShift admits hostPID only with this right. It has no effect in other clusters.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: meshd-node
  namespace: {{ .Release.Namespace }}
  {{- include "meshd.metadata" (list .) }}
rules:
- apiGroups: [security.openshift.io]
  resources: [securitycontextconstraints]
  resourceNames: [privileged]
  verbs: [use]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: meshd-node
  namespace: {{ .Release.Namespace }}
  {{- include "meshd.metadata" (list .) }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: meshd-node}
subjects:
- {kind: ServiceAccount, name: meshd-node, namespace: {{ .Release.Namespace }}}
---
{{- $hasAppArmorField := semverCompare ">=1.30-0" .Capabilities.KubeVersion.Version }}
# Redirects the connections of each pod with a sidecar. It needs the API server only for Events.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: meshd-node
  namespace: {{ .Release.Namespace }}
  {{- include "meshd.metadata" (list .) }}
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
        {{- $labels := dict "app" "meshd-node" "sidecar.istio.io/inject" "false" }}
        {{- include "meshd.strings" (list .Values.commonLabels $values.podLabels $labels) | nindent 8 }}
      {{- $appArmor := ternary dict (dict "container.apparmor.security.beta.kubernetes.io/node" "unconfined") $hasAppArmorField }}
      {{- with include "meshd.strings" (list .Values.commonAnnotations $values.podAnnotations $appArmor) }}
      annotations:
        {{- . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: meshd-node
      # Kubernetes copies the name to this old field. A rollback to a chart without the account must remove both.
      serviceAccount: meshd-node
      {{- if .Values.imagePullSecrets }}
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      {{- end }}
      # It finds the sidecars among the processes of the node.
      hostPID: true
      # It needs no address, and starts before the network plugin.
      hostNetwork: true
      # No pod with a sidecar starts on a node without it.
      priorityClassName: {{ $values.priorityClassName | default "system-node-critical" }}
      tolerations: {{ $values.tolerations | default (list (dict "operator" "Exists")) | toJson }}
      nodeSelector:
        {{- include "meshd.strings" (list (dict "kubernetes.io/os" "linux") $values.nodeSelector) | nindent 8 }}
      {{- with $values.affinity }}
      affinity: {{ toJson . }}
      {{- end }}
      terminationGracePeriodSeconds: 5
      containers:
      - name: node
        image: {{ .Values.image }}
        args: [capture, node]
        env:
        - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        resources: {{ include "meshd.resources" (list $values.resources "10m" "64Mi") }}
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
          {{- if $hasAppArmorField }}
          appArmorProfile: {type: Unconfined}
          {{- end }}
          runAsUser: 0
          runAsGroup: 0
          readOnlyRootFilesystem: true
        volumeMounts:
        - {name: pod-logs, mountPath: /var/log/pods, readOnly: true}
      volumes:
      # The names of these directories give the name of a pod for its Event.
      - {name: pod-logs, hostPath: {path: /var/log/pods}}
---
# GKE allows this priority outside of kube-system only with a quota.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: meshd-node
  namespace: {{ .Release.Namespace }}
  {{- include "meshd.metadata" (list .) }}
spec:
  hard:
    pods: "10000"
  scopeSelector:
    matchExpressions:
    - {scopeName: PriorityClass, operator: In, values: [system-node-critical]}
{{- end }}
