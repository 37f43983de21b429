{{/* The fields that all pods share. */}}
{{- define "doldam.pod" -}}
automountServiceAccountToken: false
{{- /* Service links would define variables that start with DOLDAM_. */}}
enableServiceLinks: false
securityContext:
  {{- /* Without OnRootMismatch, each start would change the group of every replica. */}}
  {{- $context := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" }}
  {{- $_ := set $context "seccompProfile" (dict "type" "RuntimeDefault") }}
  {{- mergeOverwrite $context (.Values.podSecurityContext | default dict) | toYaml | nindent 2 }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes (list ROOT RESOURCES). It ends with the variables, so that the caller can add some. */}}
{{- define "doldam.container" -}}
{{- $root := first . -}}
image: "{{ $root.Values.image.repository }}:{{ $root.Values.image.tag | default $root.Chart.AppVersion }}"
imagePullPolicy: {{ $root.Values.image.pullPolicy }}
command: [/doldam]
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
resources: {{ last . | default dict | toJson }}
env:
  - { name: USER, value: doldam }
  - { name: DOLDAM_LOG_FORMAT, value: {{ $root.Values.logFormat }} }
  - { name: DOLDAM_NAMENODE, value: {{ include "doldam.namenodes" $root | quote }} }
{{- end }}

{{/* Takes (list ROOT ROLE). It ends with the labels. */}}
{{- define "doldam.serverMetadata" -}}
annotations:
  {{- $own := dict "checksum/config" (include "doldam.config" . | sha256sum) }}
  {{- $_ := set $own "kubectl.kubernetes.io/default-container" (last .) }}
  {{- merge $own ((first .).Values.podAnnotations | default dict) | toYaml | nindent 2 }}
labels:
  {{- include "doldam.selector" . | nindent 2 }}
{{- end }}

{{/* Takes the values that may have `nodeSelector` and `tolerations`. */}}
{{- define "doldam.placement" -}}
nodeSelector: {{ merge (dict "kubernetes.io/os" "linux") (.nodeSelector | default dict) | toJson }}
{{- with .tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- end }}

{{/* Takes (list ROOT ROLE). */}}
{{- define "doldam.serverPod" -}}
{{ include "doldam.pod" (first .) }}
{{- /* 5 s of preStop, 25 s for running requests, 45 s for the last backup, and the server's own shutdown. */}}
terminationGracePeriodSeconds: 90
{{- if not (first .).Values.singleNode }}
{{- $selector := dict "matchLabels" (include "doldam.selector" . | fromYaml) }}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector }}
affinity:
  podAntiAffinity:
    {{- /* A new gateway starts before an old one stops, so it may have to share a machine. */}}
    {{- if eq (last .) "s3" }}
    preferredDuringSchedulingIgnoredDuringExecution: [{ weight: 100, podAffinityTerm: {{ toJson $term }} }]
    {{- else }}
    requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $term }}]
    {{- end }}
{{- end }}
{{- end }}

{{/* Readiness tolerates an election. */}}
{{- define "doldam.probes" -}}
startupProbe:
  httpGet: { path: /livez, port: metrics }
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 900
livenessProbe:
  httpGet: { path: /livez, port: metrics }
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: { path: "/readyz?synced", port: metrics }
  periodSeconds: 3
  timeoutSeconds: 3
  failureThreshold: 4
{{- end }}

{{/* The next three take (list ROOT ROLE VALUES). They supply a server's configuration and secrets. */}}
{{- define "doldam.serverArgs" -}}
- --config=/config/{{ index . 1 }}.toml
{{- if (first .).Values.secure }}
- --join-token-file=/secrets/join/token
- --wait-for-join-token
{{- else }}
- --insecure
{{- end }}
{{- if (last .).httpsSecret }}
- --https-certificate=/secrets/https/tls.crt
- --https-key=/secrets/https/tls.key
{{- end }}
{{- if (last .).keytabSecret }}
- --kerberos-keytab=/secrets/kerberos/keytab
{{- end }}
{{- end }}

{{- define "doldam.serverMounts" -}}
- { name: config, mountPath: /config, readOnly: true }
- { name: tmp, mountPath: /tmp }
{{- if (first .).Values.secure }}
- { name: token, mountPath: /secrets/join, readOnly: true }
{{- end }}
{{- if (last .).httpsSecret }}
- { name: https, mountPath: /secrets/https, readOnly: true }
{{- end }}
{{- if (last .).keytabSecret }}
- { name: kerberos, mountPath: /secrets/kerberos, readOnly: true }
{{- end }}
{{- end }}

{{- define "doldam.serverVolumes" -}}
{{- $name := include "doldam.name" (first .) -}}
- { name: config, configMap: { name: {{ $name }}-config } }
- { name: tmp, emptyDir: {} }
{{- if (first .).Values.secure }}
- name: token
  secret: { secretName: {{ $name }}-{{ index . 1 | replace "s3" "gateway" }}-token, defaultMode: 0440 }
{{- end }}
{{- with (last .).httpsSecret }}
- { name: https, secret: { secretName: {{ quote . }}, defaultMode: 0440 } }
{{- end }}
{{- with (last .).keytabSecret }}
- { name: kerberos, secret: { secretName: {{ quote . }}, defaultMode: 0440 } }
{{- end }}
{{- end }}

{{/* The administrator's credentials, without the cluster key. The Secret is empty until the cluster exists. */}}
{{- define "doldam.adminVolume" -}}
- name: admin
  secret:
    secretName: {{ include "doldam.name" . }}-admin
    items: [{ key: admin.credentials, path: admin.credentials }]
    optional: true
    defaultMode: 0440
{{- end }}

{{/* The service account's files. Unlike automatic mounting, this gives them to only one container. */}}
{{- define "doldam.accountVolume" -}}
- name: account
  projected:
    sources:
      - serviceAccountToken: { path: token, expirationSeconds: 3600 }
      - configMap: { name: kube-root-ca.crt, items: [{ key: ca.crt, path: ca.crt }] }
      - downwardAPI: { items: [{ path: namespace, fieldRef: { apiVersion: v1, fieldPath: metadata.namespace } }] }
{{- end }}

{{/* Takes (list ROOT ARGUMENTS). Returns the spec of a pod that runs one command as a superuser. */}}
{{- define "doldam.clientPod" -}}
{{- $root := first . -}}
{{ include "doldam.pod" $root }}
{{ include "doldam.placement" $root.Values.namenodes }}
restartPolicy: Never
containers:
  - name: doldam
    {{- include "doldam.container" (list $root $root.Values.hooks.resources) | nindent 4 }}
      {{- if $root.Values.secure }}
      - { name: DOLDAM_CREDENTIALS, value: /secrets/admin/admin.credentials }
      {{- end }}
    args: {{ last . | toJson }}
    volumeMounts:
      - { name: tmp, mountPath: /tmp }
      {{- if $root.Values.secure }}
      - { name: admin, mountPath: /secrets/admin, readOnly: true }
      {{- end }}
volumes:
  - { name: tmp, emptyDir: {} }
  {{- if $root.Values.secure }}
  {{- include "doldam.adminVolume" $root | nindent 2 }}
  {{- end }}
{{- end }}
