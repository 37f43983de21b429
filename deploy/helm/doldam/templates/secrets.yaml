{{- if .Values.secure }}
{{- $secrets := list "admin" "namenode-token" "datanode-token" "gateway-token" }}
{{- if include "doldam.encrypts" . }}{{ $secrets = append $secrets "disk-key" }}{{ end }}
{{- range $secrets }}
---
# `publish-secrets` fills it. It has no `data` field, so that Helm never owns or resets the content.
apiVersion: v1
kind: Secret
metadata:
  {{- /* `kubectl create` owns the labels of a restored Secret, so a new chart version would conflict with it. */}}
  {{- $metadata := include "doldam.metadata" (list $ "secret" .) | fromYaml }}
  {{- $_ := unset $metadata.labels "helm.sh/chart" }}
  {{- toYaml $metadata | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
type: Opaque
{{- end }}
---
{{ include "doldam.account" (list . "namenode" "namenode" dict) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "doldam.metadata" (list . "namenode" "namenode") | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, patch]
    resourceNames:
      {{- range $secrets }}
      - {{ include "doldam.name" $ }}-{{ . }}
      {{- end }}
{{- end }}
