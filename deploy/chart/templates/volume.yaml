{{- /* The chart of 0.1.0 kept the CA on this claim, which exists until an operator deletes it. */}}
{{- $claim := lookup "v1" "PersistentVolumeClaim" .Release.Namespace "meshd-control" }}
{{- if and $claim (not .Values.remote) }}
{{- $control := lookup "apps/v1" "Deployment" .Release.Namespace "meshd-control" }}
{{- $isInUse := dig "spec" "template" "spec" "volumes" list $control | toJson | contains `"claimName":"meshd-control"` }}
{{- if or $isInUse (not (lookup "v1" "Secret" .Release.Namespace "meshd-state")) }}
{{- fail "the CA and the other state of the mesh are still on the PersistentVolumeClaim meshd-control, which this chart does not read: upgrade to 0.8.0 first, which moves them. Or copy them with `meshd state load` or `meshd state mirror`, and then delete the Deployment meshd-control (docs/install/backup.md)" }}
{{- end }}
{{- end }}
{{- $owner := dig "metadata" "annotations" "meta.helm.sh/release-name" "" $claim }}
{{- if and (eq $owner .Release.Name) (not (dig "metadata" "deletionTimestamp" "" $claim)) }}
---
# If the release lost this claim, Helm would delete it, or could not roll back.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: meshd-control
  namespace: {{ .Release.Namespace }}
  {{- include "meshd.metadata" (list . dict (dict "helm.sh/resource-policy" "keep")) }}
spec:
  accessModes: {{ toJson $claim.spec.accessModes }}
  resources:
    requests:
      storage: {{ $claim.spec.resources.requests.storage | quote }}
{{- end }}
