{{- /* `helm upgrade --reuse-values` uses the defaults of the old chart, so all templates must work without newer values. */}}

{{- /* Not empty if Helm can read the cluster. Argo CD and `helm template` cannot. */}}
{{- define "meshd.online" }}
{{- if lookup "v1" "Namespace" "" "kube-system" }}true{{ end }}
{{- end }}

{{- /* node or init. An upgrade stops if the default would add a DaemonSet whose pods the namespace refuses. */}}
{{- define "meshd.capture" }}
{{- if and .Release.IsUpgrade (not .Values.capture) }}
{{- $level := lookup "v1" "Namespace" "" .Release.Namespace | dig "metadata" "labels" "pod-security.kubernetes.io/enforce" "privileged" }}
{{- if ne $level "privileged" }}
{{- fail (printf "the DaemonSet meshd-node cannot run at the Pod Security level %s of the namespace %s: set capture=init, or change the level to privileged" $level .Release.Namespace) }}
{{- end }}
{{- end }}
{{- .Values.capture | default "node" }}
{{- end }}

{{- /* A list of maps as one map of strings, in YAML. Later maps have priority. */}}
{{- define "meshd.strings" }}
{{- $result := dict }}
{{- range . }}
{{- range $name, $value := . }}
{{- if kindIs "float64" $value }}
{{- $_ := set $result $name (toJson $value) }}
{{- else if not (kindIs "invalid" $value) }}
{{- $_ := set $result $name (toString $value) }}
{{- end }}
{{- end }}
{{- end }}
{{- if $result }}{{ toYaml $result }}{{ end }}
{{- end }}

{{- /* The labels and annotations of an object. Arguments: the chart's context, and optionally its own labels and annotations. */}}
{{- define "meshd.metadata" }}
{{- $values := (first .).Values }}
{{- $own := concat (rest .) (list dict dict) }}
{{- with include "meshd.strings" (list $values.commonLabels (index $own 0)) }}
  labels:
    {{- . | nindent 4 }}
{{- end }}
{{- with include "meshd.strings" (list $values.commonAnnotations (index $own 1)) }}
  annotations:
    {{- . | nindent 4 }}
{{- end }}
{{- end }}

{{- /* The field replicas of a Deployment. Arguments: the chart's context, the Deployment's name, and its values.
Helm 4 refuses to change a field that kubectl or an autoscaler has set. So the chart leaves the field out for the default
of Kubernetes, and repeats the present number unless the operator has changed the value. */}}
{{- define "meshd.replicas" }}
{{- $values := index . 2 }}
{{- $value := $values.replicas }}
{{- $present := lookup "apps/v1" "Deployment" (first .).Release.Namespace (index . 1) }}
{{- $before := dig "metadata" "annotations" "meshd.dev/replicas" "1" $present }}
{{- $number := dig "spec" "replicas" 0 $present | int }}
{{- if or (kindIs "invalid" $value) ($values.autoscaling).enabled }}
{{- else if and (eq (int $value) 1) (eq $before "1") }}
{{- else if eq $before (toString $value) }}
  replicas: {{ $number }}
{{- else }}
  replicas: {{ $value }}
{{- end }}
{{- end }}

{{- /* The fields of a pod that select its node. Arguments: the chart's context, the pod's label app, and its values.
All default rules are preferences, so one node is enough. They count only the pods of the same version, because the
others end soon. */}}
{{- define "meshd.scheduling" }}
{{- $values := index . 2 }}
{{- $same := dict "labelSelector" (dict "matchLabels" (dict "app" (index . 1))) "matchLabelKeys" (list "pod-template-hash") }}
{{- /* The scheduler ignores all topologySpreadConstraints on nodes without a zone, so an affinity separates the nodes. */}}
{{- $nodes := dict "weight" 100 "podAffinityTerm" (merge (dict "topologyKey" "kubernetes.io/hostname") $same) }}
{{- $zones := merge (dict "topologyKey" "topology.kubernetes.io/zone" "maxSkew" 1 "whenUnsatisfiable" "ScheduleAnyway") $same }}
{{- $affinity := deepCopy ($values.affinity | default dict) }}
{{- if not (hasKey $affinity "podAntiAffinity") }}
{{- $_ := set $affinity "podAntiAffinity" (dict "preferredDuringSchedulingIgnoredDuringExecution" (list $nodes)) }}
{{- end }}
{{- with include "meshd.priorityClass" (list (first .) $values) }}
      priorityClassName: {{ . | quote }}
{{- end }}
{{- with include "meshd.strings" (list $values.nodeSelector) }}
      nodeSelector:
        {{- . | nindent 8 }}
{{- end }}
{{- with $values.tolerations }}
      tolerations: {{ toJson . }}
{{- end }}
      affinity:
        {{- toYaml $affinity | nindent 8 }}
      topologySpreadConstraints:
      {{- $values.topologySpreadConstraints | default (list $zones) | toYaml | nindent 6 }}
{{- end }}

{{- /* The priority class of a pod. Arguments: the chart's context, and the pod's values. */}}
{{- define "meshd.priorityClass" }}
{{- if (last .).priorityClassName }}{{ (last .).priorityClassName }}
{{- else if ne (toString ((first .).Values.priorityClass).create) "false" }}meshd
{{- end }}
{{- end }}

{{- /* The disruption budget and the autoscaler of a Deployment. Arguments: the chart's context, its name, and its values. */}}
{{- define "meshd.availability" }}
{{- $root := first . }}
{{- $name := index . 1 }}
{{- $budget := (index . 2).podDisruptionBudget | default dict }}
{{- /* Helm refuses to replace a budget that an operator has created, and with two budgets a pod cannot be evicted. */}}
{{- $present := lookup "policy/v1" "PodDisruptionBudget" $root.Release.Namespace $name }}
{{- $foreign := and $present (not (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $present)) }}
{{- if and (ne (toString $budget.enabled) "false") (not $foreign) }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  namespace: {{ $root.Release.Namespace }}
  {{- include "meshd.metadata" (list $root) }}
spec:
  {{- if not (kindIs "invalid" $budget.minAvailable) }}
  minAvailable: {{ $budget.minAvailable }}
  {{- else }}
  maxUnavailable: {{ kindIs "invalid" $budget.maxUnavailable | ternary 1 $budget.maxUnavailable }}
  {{- end }}
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app: {{ $name }}
{{- end }}
{{- with (index . 2).autoscaling }}
{{- if .enabled }}
{{- $min := .minReplicas | default 2 | int }}
{{- $max := .maxReplicas | default 5 | int }}
{{- if gt $min $max }}{{ fail (printf "autoscaling.minReplicas of %s is above maxReplicas, which is %d" $name $max) }}{{ end }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ $name }}
  namespace: {{ $root.Release.Namespace }}
  {{- include "meshd.metadata" (list $root) }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: {{ $name }}}
  minReplicas: {{ $min }}
  maxReplicas: {{ $max }}
  metrics:
  - type: Resource
    resource:
      name: cpu
      target: {type: Utilization, averageUtilization: {{ .targetCPUUtilizationPercentage | default 80 }}}
{{- end }}
{{- end }}
{{- end }}

{{- /* The securityContext of a container without privileges. It names no user, because OpenShift assigns one. */}}
{{- define "meshd.restricted" -}}
runAsNonRoot: true
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities:
  drop: [ALL]
{{- end }}

{{- /* The variables of a container. Arguments: values by name, fields of the pod by name, and those of the operator. */}}
{{- define "meshd.env" }}
{{- $own := dict }}
{{- range last . }}{{ $_ := set $own .name true }}{{ end }}
{{- range $name, $value := first . }}
{{- if not (hasKey $own $name) }}
        - {name: {{ $name }}, value: {{ $value }}}
{{- end }}
{{- end }}
{{- range $name, $path := index . 1 }}
{{- if not (hasKey $own $name) }}
        - {name: {{ $name }}, valueFrom: {fieldRef: {fieldPath: {{ $path }}}}}
{{- end }}
{{- end }}
{{- range last . }}
        - {{ toJson . }}
{{- end }}
{{- end }}

{{- /* The accounts that get keys without a Role, as JSON. A Role in this namespace would also open the key of the CA. */}}
{{- define "meshd.secretReaders" }}
{{- $readers := list }}
{{- range $name, $values := include "meshd.gateways" . | fromJson }}
{{- $readers = append $readers (printf "%s/%s" $.Release.Namespace ($values.serviceAccount | default $name)) }}
{{- end }}
{{- if .Values.network }}
{{- $readers = append $readers (printf "%s/meshd-eastwest" .Release.Namespace) }}
{{- end }}
{{- concat $readers (.Values.control.secretReaders | default list) | uniq | toJson }}
{{- end }}

{{- /* Not empty if a RoleBinding lets an account list the Secrets of its namespace. Arguments: namespace, account. */}}
{{- define "meshd.hasSecretRole" }}
{{- $namespace := first . }}
{{- $account := last . }}
{{- range $binding := (lookup "rbac.authorization.k8s.io/v1" "RoleBinding" $namespace "").items }}
{{- range .subjects }}
{{- if and (eq .kind "ServiceAccount") (eq .name $account) (eq (.namespace | default $namespace) $namespace) }}
{{- $role := $binding.roleRef }}
{{- range (lookup "rbac.authorization.k8s.io/v1" $role.kind (eq $role.kind "Role" | ternary $namespace "") $role.name).rules }}
{{- $hasSecrets := or (has "secrets" .resources) (has "*" .resources) }}
{{- $hasCoreGroup := or (has "" .apiGroups) (has "*" .apiGroups) }}
{{- if and $hasSecrets $hasCoreGroup (or (has "list" .verbs) (has "*" .verbs)) (not .resourceNames) }}true{{ end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
