{{/* The prefix of all object names. */}}
{{- define "doldam.name" -}}
{{ .Release.Name }}{{ if not (contains "doldam" .Release.Name) }}-doldam{{ end }}
{{- end }}

{{/* Takes (list ROOT COMPONENT). Selectors are immutable, so these labels contain no version. */}}
{{- define "doldam.selector" -}}
app.kubernetes.io/name: doldam
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* Takes (list ROOT COMPONENT SUFFIX). It ends with the labels, so that the caller can add some. */}}
{{- define "doldam.metadata" -}}
{{- $root := first . -}}
name: {{ include "doldam.name" $root }}-{{ last . }}
namespace: {{ $root.Release.Namespace | quote }}
labels:
  {{- include "doldam.selector" (initial .) | nindent 2 }}
  app.kubernetes.io/managed-by: {{ $root.Release.Service }}
  helm.sh/chart: {{ $root.Chart.Name }}-{{ $root.Chart.Version | replace "+" "_" }}
{{- end }}

{{- define "doldam.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The addresses of all members, separated by commas. */}}
{{- define "doldam.namenodes" -}}
{{- $set := printf "%s-namenode" (include "doldam.name" .) }}
{{- range until (int .Values.namenodes.replicas) }}
{{- if . }},{{ end }}{{ $set }}-{{ . }}.{{ $set }}.{{ include "doldam.domain" $ }}:8020
{{- end }}
{{- end }}

{{/* The values that are fixed at the installation, as JSON. */}}
{{- define "doldam.immutable" -}}
{{ pick .Values "secure" "clusterDomain" | toJson }}
{{- end }}

{{/* Empty unless the datanodes encrypt. `--reuse-values` from an older chart leaves the value unset. */}}
{{- define "doldam.encrypts" -}}
{{- if and .Values.secure .Values.encryption }}true{{ end }}
{{- end }}

{{- define "doldam.datanodeCount" -}}
{{- $count := 0 }}
{{- range .Values.datanodes.racks }}{{ $count = add $count .replicas }}{{ end }}
{{- $count }}
{{- end }}

{{/* Takes (list ROOT HOST). Returns every form of that name in the cluster's DNS. */}}
{{- define "doldam.httpNames" -}}
{{- $qualified := printf "%s.%s" (last .) (first .).Release.Namespace -}}
{{ last . }},{{ $qualified }},{{ $qualified }}.svc,{{ $qualified }}.svc.{{ (first .).Values.clusterDomain }}
{{- end }}

{{/* Takes (list ROOT ROLE). Returns that role's configuration file. */}}
{{- define "doldam.config" -}}
{{- $values := (first .).Values }}
{{- $role := last . }}
{{- $settings := dict }}
{{- if eq $role "namenode" }}
  {{- if not $values.secure }}
    {{- $_ := set $settings "superusers" (list "doldam" "root") }}
  {{- end }}
  {{- if $values.namenodes.backups.enabled }}
    {{- $_ := set $settings "backup_dir" "/backups/doldam" }}
    {{- $_ = set $settings "backup_interval" $values.namenodes.backups.interval }}
    {{- $_ = set $settings "backup_keep" $values.namenodes.backups.keep }}
  {{- end }}
{{- end }}
{{- if and (eq $role "datanode") (include "doldam.encrypts" (first .)) }}
  {{- $_ := set $settings "disk_key_file" "/secrets/disk/disk.key" }}
{{- end }}
{{- $own := get (dict "namenode" $values.namenodes "datanode" $values.datanodes "s3" $values.s3) $role -}}
[{{ $role }}]
{{- /* toToml would write the integers of a values file as floats. */}}
{{- range $key, $value := mergeOverwrite $settings $own.settings }}
{{- if kindIs "map" $value }}
{{- range $entry, $content := $value }}
{{ $key }}.{{ toJson $entry }} = {{ toJson $content }}
{{- end }}
{{- else if not (kindIs "invalid" $value) }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* Takes (list ROOT COMPONENT NAME STORAGE). Returns one claim template. */}}
{{- define "doldam.claim" -}}
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata:
    name: {{ index . 2 }}
    labels:
      {{- include "doldam.selector" (slice . 0 2) | nindent 6 }}
  spec:
    accessModes: [ReadWriteOnce]
    volumeMode: Filesystem
    {{- with (last .).className }}
    storageClassName: {{ quote . }}
    {{- end }}
    resources:
      requests:
        storage: {{ required "a volume needs a size" (last .).size }}
{{- end }}

{{/* Takes (list ROOT COMPONENT NAME ANNOTATIONS). Returns a service account, and binds it to the Role of that name. */}}
{{- define "doldam.account" -}}
{{- $name := printf "%s-%s" (include "doldam.name" (first .)) (index . 2) -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "doldam.metadata" (initial .) | nindent 2 }}
  annotations: {{ toJson (last .) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "doldam.metadata" (initial .) | nindent 2 }}
  annotations: {{ toJson (last .) }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }} }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}, namespace: {{ (first .).Release.Namespace | quote }} }
{{- end }}
