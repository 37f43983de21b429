{{- $name := include "doldam.name" . }}
{{- $values := .Values.namenodes }}
{{- $role := list . "namenode" }}
{{- $server := append $role $values -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "doldam.metadata" (append $role "namenode") | nindent 2 }}
spec:
  serviceName: {{ $name }}-namenode
  replicas: {{ $values.replicas }}
  # No member becomes ready alone.
  podManagementPolicy: Parallel
  # The hook in roll.yaml replaces the pods.
  updateStrategy: { type: OnDelete }
  minReadySeconds: {{ $values.minReadySeconds }}
  persistentVolumeClaimRetentionPolicy: { whenDeleted: Retain, whenScaled: Retain }
  selector:
    matchLabels:
      {{- include "doldam.selector" $role | nindent 6 }}
  template:
    metadata:
      {{- include "doldam.serverMetadata" $role | nindent 6 }}
    spec:
      {{- include "doldam.serverPod" $role | nindent 6 }}
      {{- include "doldam.placement" $values | nindent 6 }}
      {{- if .Values.secure }}
      serviceAccountName: {{ $name }}-namenode
      {{- end }}
      containers:
        - name: namenode
          {{- include "doldam.container" (list . $values.resources) | nindent 10 }}
            - { name: POD_NAME, valueFrom: { fieldRef: { apiVersion: v1, fieldPath: metadata.name } } }
            {{- if .Values.secure }}
            # Only for commands under `kubectl exec`. The server ignores it.
            - { name: DOLDAM_CREDENTIALS, value: /secrets/admin/admin.credentials }
            {{- end }}
          args:
            - namenode
            # A subdirectory, because the server cannot restrict access to a volume's root, which it does not own.
            - --dir=/data/namenode
            - --listen=0.0.0.0:8020
            - --advertise=$(POD_NAME).{{ $name }}-namenode.{{ include "doldam.domain" . }}:8020
            - --join={{ include "doldam.namenodes" . }}
            - --http=0.0.0.0:8021
            - --metrics-listen=0.0.0.0:8024
            {{- range list "%s-http" "%s-namenode" "$(POD_NAME).%s-namenode" }}
            - --http-name={{ include "doldam.httpNames" (list $ (printf . $name)) }}
            {{- end }}
            {{- if .Values.secure }}
            - --secure
            {{- end }}
            {{- include "doldam.serverArgs" $server | nindent 12 }}
          ports:
            - { name: rpc, containerPort: 8020, protocol: TCP }
            - { name: web, containerPort: 8021, protocol: TCP }
            - { name: metrics, containerPort: 8024, protocol: TCP }
          {{- include "doldam.probes" . | nindent 10 }}
          # Lets the Service drop the pod before the server closes its port.
          lifecycle: { preStop: { sleep: { seconds: 5 } } }
          volumeMounts:
            {{- include "doldam.serverMounts" $server | nindent 12 }}
            - { name: data, mountPath: /data }
            {{- if $values.backups.enabled }}
            - { name: backups, mountPath: /backups }
            {{- end }}
            {{- if .Values.secure }}
            - { name: admin, mountPath: /secrets/admin, readOnly: true }
            {{- end }}
        {{- if .Values.secure }}
        - name: publish-secrets
          {{- include "doldam.container" (list . .Values.hooks.resources) | nindent 10 }}
          args:
            - namenode
            - publish-secrets
            - --dir=/data/namenode
            - --secret-prefix={{ $name }}
            {{- if include "doldam.encrypts" . }}
            - --disk-key
            {{- end }}
          volumeMounts:
            - { name: data, mountPath: /data, readOnly: true }
            - { name: account, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true }
        {{- end }}
      volumes:
        {{- include "doldam.serverVolumes" $server | nindent 8 }}
        {{- if .Values.secure }}
        {{- include "doldam.adminVolume" . | nindent 8 }}
        {{- include "doldam.accountVolume" . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    {{- include "doldam.claim" (list . "namenode" "data" $values.storage) | nindent 4 }}
    {{- if $values.backups.enabled }}
    {{- include "doldam.claim" (list . "namenode" "backups" $values.backups) | nindent 4 }}
    {{- end }}
