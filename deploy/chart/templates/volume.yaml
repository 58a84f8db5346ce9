{{- /* Older releases kept the CA on a volume (docs/reference/older-releases.md). */}}
{{- $claim := lookup "v1" "PersistentVolumeClaim" .Release.Namespace "meshd-control" }}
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
{{- if and (not .Values.remote) (include "meshd.migratesVolume" .) }}
---
# The control planes start this pod only if the claim of an older release exists.
apiVersion: v1
kind: PodTemplate
metadata:
  name: meshd-volume
  namespace: {{ .Release.Namespace }}
  {{- include "meshd.metadata" (list . dict (dict "argocd.argoproj.io/sync-wave" "-1")) }}
template:
  metadata:
    labels:
      {{- include "meshd.strings" (list .Values.commonLabels (dict "app" "meshd-volume" "sidecar.istio.io/inject" "false")) | nindent 6 }}
  spec:
    serviceAccountName: meshd-control
    {{- with .Values.imagePullSecrets }}
    imagePullSecrets: {{ toJson . }}
    {{- end }}
    {{- with .Values.control.tolerations }}
    tolerations: {{ toJson . }}
    {{- end }}
    # The files on the volume belong to this user.
    securityContext:
      runAsUser: 1337
      runAsGroup: 1337
      fsGroup: 1337
      fsGroupChangePolicy: OnRootMismatch
      seccompProfile:
        type: RuntimeDefault
    containers:
    - name: mirror
      image: {{ .Values.image }}
      args:
      - state
      - mirror
      - --state=/var/lib/meshd/control
      - --store=kubernetes://
      - --state-secret={{ .Release.Namespace }}/meshd-state
      env:
      - {name: HOME, value: /var/lib/meshd}
      resources:
        requests: {cpu: 10m, memory: 64Mi}
      securityContext:
        {{- include "meshd.restricted" . | nindent 8 }}
      volumeMounts:
      - {name: state, mountPath: /var/lib/meshd}
    volumes:
    - name: state
      persistentVolumeClaim:
        claimName: meshd-control
{{- end }}
