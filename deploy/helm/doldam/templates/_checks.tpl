{{/* Refuses values that cannot work. */}}
{{- define "doldam.checkValues" -}}
{{- $name := include "doldam.name" . }}
{{- if not (regexMatch "^[a-z][a-z0-9-]*$" $name) }}
  {{- fail "the release name is part of host names: start it with a letter, and use no dots" }}
{{- end }}
{{- /* A pod's revision label has 11 characters more than its StatefulSet's name, and at most 63. */}}
{{- range $rack, $_ := .Values.datanodes.racks }}
  {{- $set := printf "%s-datanode-%s" $name $rack }}
  {{- if gt (len $set) 52 }}
    {{- fail (printf "%s is longer than 52 characters: shorten the name of the release or the rack" $set) }}
  {{- end }}
{{- end }}
{{- $count := include "doldam.datanodeCount" . | int }}
{{- $factor := .Values.namenodes.settings.default_replication | default 3 | int }}
{{- if lt $count $factor }}
  {{- $remedy := "add datanodes, or lower namenodes.settings.default_replication" }}
  {{- fail (printf "%d datanodes cannot store %d replicas: %s" $count $factor $remedy) }}
{{- end }}
{{- if and (hasKey .Values.namenodes.settings "kerberos_principal") (not .Values.namenodes.keytabSecret) }}
  {{- fail "namenodes.settings.kerberos_principal needs a keytab: set namenodes.keytabSecret" }}
{{- end }}
{{- range $section := list "namenodes" "s3" }}
  {{- if pick (index $.Values $section).settings "https_certificate" "https_key" }}
    {{- fail (printf "the pods have no other certificate files: set %s.httpsSecret instead" $section) }}
  {{- end }}
{{- end }}
{{- if and .Values.namenodes.keytabSecret (not .Values.secure) }}
  {{- fail "Kerberos needs a secured cluster: remove namenodes.keytabSecret, or install with secure=true" }}
{{- end }}
{{- $owned := "advertise dir dirs disk_key_file host http join join_token_file listen metrics_listen name namenodes rack secure" }}
{{- range $section := list "namenodes" "datanodes" "s3" }}
  {{- range splitList " " $owned }}
    {{- if hasKey (index $.Values $section).settings . }}
      {{- fail (printf "the chart sets %s.settings.%s itself: remove it" $section .) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Refuses `helm template`, for which even a listing returns nothing. `kubectl apply` would start all hooks at once. */}}
{{- define "doldam.checkTool" -}}
{{- if not (or .Values.argocd (lookup "apps/v1" "StatefulSet" .Release.Namespace "")) }}
  {{- $why := "`helm template | kubectl apply` does not run this chart's hooks in order, which can lose data" }}
  {{- $remedy := "use `helm upgrade --install`. With Argo CD, or only to read the output, set argocd=true" }}
  {{- fail (printf "%s: %s" $why $remedy) }}
{{- end }}
{{- end }}

{{/* Refuses changes that would break the installed cluster, even with --no-hooks. prepare.yaml covers Argo CD. */}}
{{- define "doldam.checkChanges" -}}
{{- $name := include "doldam.name" . }}
{{- $namespace := .Release.Namespace }}
{{- /* Unlike the StatefulSet, a claim also survives `helm uninstall`. */}}
{{- $claim := printf "data-%s-namenode-%d" $name (int .Values.namenodes.replicas) }}
{{- if lookup "v1" "PersistentVolumeClaim" $namespace $claim }}
  {{- fail (printf "namenodes.replicas cannot be reduced, and the claim %s exists: restore the value" $claim) }}
{{- end }}
{{- with lookup "v1" "ConfigMap" $namespace (printf "%s-config" $name) }}
  {{- range $key, $installed := get .data "immutable.json" | fromJson }}
    {{- if ne $installed (index $.Values $key) }}
      {{- fail (printf "%s cannot be changed after the installation: set it to %v" $key $installed) }}
    {{- end }}
  {{- end }}
  {{- if and (contains "disk_key_file" (get .data "datanode.toml")) (not (include "doldam.encrypts" $)) }}
    {{- fail "encryption cannot be turned off, because the volumes need their key: set it to true" }}
  {{- end }}
{{- end }}
{{- if not .Values.hooks.decommission }}
  {{- range (lookup "apps/v1" "StatefulSet" $namespace "").items }}
    {{- $rack := dig "labels" "doldam/rack" "" .metadata }}
    {{- $isOurs := eq .metadata.name (printf "%s-datanode-%s" $name $rack) }}
    {{- if and $isOurs (lt (dig $rack "replicas" 0 $.Values.datanodes.racks | int) (int .spec.replicas)) }}
      {{- fail (printf "cannot scale down %s without decommissioning: set hooks.decommission=true" .metadata.name) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
