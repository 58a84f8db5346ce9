{{- /* Stops the upgrade that turns control.secretRbac on while a workload would lose a key. It renders no object. */}}
{{- if and .Release.IsUpgrade .Values.control.secretRbac (not .Values.remote) }}
{{- $control := lookup "apps/v1" "Deployment" .Release.Namespace "meshd-control" }}
{{- if and $control (not (contains "--secret-rbac" (toJson $control.spec))) }}

{{- /* The resources that give a Secret to the workloads that they select in their namespace. */}}
{{- $selectors := list }}
{{- if .Capabilities.APIVersions.Has "networking.istio.io/v1/DestinationRule" }}
{{- range (lookup "networking.istio.io/v1" "DestinationRule" "" "").items }}
{{- if and (.spec).workloadSelector (regexMatch `"credentialName"` (toJson .spec)) (contains `"MUTUAL"` (toJson .spec)) }}
{{- $selectors = append $selectors (dict "namespace" .metadata.namespace "labels" .spec.workloadSelector.matchLabels) }}
{{- end }}
{{- end }}
{{- end }}
{{- range $kind := list "Password" "AccessList" }}
{{- if $.Capabilities.APIVersions.Has (printf "meshd.dev/v1/%s" $kind) }}
{{- range (lookup "meshd.dev/v1" $kind "" "").items }}
{{- if and (.spec).secret (not .spec.targetRefs) }}
{{- $selectors = append $selectors (dict "namespace" .metadata.namespace "labels" (.spec.selector).matchLabels) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- $readers := include "meshd.secretReaders" . | fromJsonArray }}
{{- $missing := list }}
{{- range $kind := list "Deployment" "DaemonSet" "StatefulSet" }}
{{- range $workload := (lookup "apps/v1" $kind "" "").items }}
{{- $namespace := .metadata.namespace }}
{{- $pod := .spec.template }}
{{- $labels := ($pod.metadata).labels | default dict }}
{{- $account := $pod.spec.serviceAccountName | default "default" }}
{{- $isInjected := contains "gateway" (dig "metadata" "annotations" "inject.istio.io/templates" "" $pod) }}
{{- $isGateway := or $isInjected (regexMatch `"(args|command)":\[("[^"]*meshd",)?"gateway"` (toJson $pod.spec.containers)) }}
{{- /* The proxies that the control plane deploys for the Gateway API need no Role. */}}
{{- $isDeployed := and (hasKey $labels "gateway.networking.k8s.io/gateway-name") .metadata.ownerReferences }}
{{- $needsKey := false }}
{{- if and $isGateway (not $isDeployed) }}
{{- $needsKey = not (empty $.Values.ingressNginxClass) }}
{{- range (lookup "v1" "Secret" $namespace "").items }}
{{- $data := .data | default dict }}
{{- if or (hasKey $data "tls.key") (and (hasKey $data "cert") (hasKey $data "key")) }}{{ $needsKey = true }}{{ end }}
{{- end }}
{{- end }}
{{- range $selectors }}
{{- $selects := and (eq .namespace $namespace) (not (has $workload.metadata.name (list "meshd-control" "meshd-node"))) }}
{{- range $name, $value := .labels }}
{{- if ne (get $labels $name) $value }}{{ $selects = false }}{{ end }}
{{- end }}
{{- if $selects }}{{ $needsKey = true }}{{ end }}
{{- end }}
{{- $name := printf "%s/%s" $namespace $account }}
{{- if and $needsKey (not (has $name $readers)) (not (include "meshd.hasSecretRole" (list $namespace $account))) }}
{{- $missing = append $missing $name }}
{{- end }}
{{- end }}
{{- end }}

{{- with $missing | uniq | sortAlpha }}
{{- fail (printf "control.secretRbac is now on, so the proxies of these service accounts would lose their keys from Secrets: %s. Allow them with --set 'control.secretReaders={%s}', or give those outside %s a Role to list Secrets, or set control.secretRbac=false" (join ", " .) (join "," (concat ($.Values.control.secretReaders | default list) .)) $.Release.Namespace) }}
{{- end }}
{{- end }}
{{- end }}
