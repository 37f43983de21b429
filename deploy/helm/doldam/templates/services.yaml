{{- $headless := list
  (dict "name" "namenode" "role" "namenode" "ports" (dict "rpc" 8020 "web" 8021 "metrics" 8024))
  (dict "name" "datanode" "role" "datanode" "ports" (dict "blocks" 8030 "metrics" 8032))
  (dict "name" "s3-metrics" "role" "s3" "ports" (dict "metrics" 8023))
}}
{{- $ordinary := list
  (dict "name" "http" "role" "namenode" "ports" (dict "web" 8021) "service" .Values.namenodes.service)
  (dict "name" "s3" "role" "s3" "ports" (dict "s3" 8022) "service" .Values.s3.service)
}}
{{- range concat $headless $ordinary }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "doldam.metadata" (list $ .role .name) | nindent 2 }}
  {{- if not .service }}
    doldam/job: doldam-{{ .role }}
  {{- else if .service.annotations }}
  annotations: {{ toJson .service.annotations }}
  {{- end }}
spec:
  {{- if .service }}
  type: {{ .service.type }}
  {{- else }}
  clusterIP: None
  # Members must find each other before any is ready.
  publishNotReadyAddresses: true
  {{- end }}
  selector:
    {{- include "doldam.selector" (list $ .role) | nindent 4 }}
  ports:
    {{- range $name, $port := .ports }}
    - { name: {{ $name }}, port: {{ $port }}, targetPort: {{ $name }}, protocol: TCP }
    {{- end }}
{{- end }}
