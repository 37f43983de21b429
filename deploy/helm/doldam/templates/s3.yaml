{{- $values := .Values.s3 }}
{{- $role := list . "s3" }}
{{- $server := append $role $values -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "doldam.metadata" (append $role "s3") | nindent 2 }}
spec:
  replicas: {{ $values.replicas }}
  strategy:
    type: RollingUpdate
    rollingUpdate: { maxUnavailable: 0, maxSurge: 1 }
  selector:
    matchLabels:
      {{- include "doldam.selector" $role | nindent 6 }}
  template:
    metadata:
      {{- include "doldam.serverMetadata" $role | nindent 6 }}
    spec:
      {{- include "doldam.serverPod" $role | nindent 6 }}
      {{- include "doldam.placement" $values | nindent 6 }}
      containers:
        - name: s3
          {{- include "doldam.container" (list . $values.resources) | nindent 10 }}
          args:
            - s3
            - --listen=0.0.0.0:8022
            - --metrics-listen=0.0.0.0:8023
            - --http-name={{ include "doldam.httpNames" (list . (printf "%s-s3" (include "doldam.name" .))) }}
            {{- if .Values.secure }}
            # Each pod obtains its own certificate.
            - --dir=/tmp/s3
            {{- end }}
            {{- include "doldam.serverArgs" $server | nindent 12 }}
          ports:
            - { name: s3, containerPort: 8022, protocol: TCP }
            - { name: metrics, containerPort: 8023, protocol: TCP }
          {{- include "doldam.probes" . | nindent 10 }}
          # Lets the Service drop the pod before the server closes its port.
          lifecycle: { preStop: { sleep: { seconds: 5 } } }
          volumeMounts:
            {{- include "doldam.serverMounts" $server | nindent 12 }}
      volumes:
        {{- include "doldam.serverVolumes" $server | nindent 8 }}
