{{- $values := .Values.datanodes }}
{{- $role := list . "datanode" }}
{{- $server := append $role $values }}
{{- range $rackName, $own := $values.racks }}
{{- $rack := mergeOverwrite (pick $values "disks" "storage" "tolerations" | deepCopy) $own }}
{{- $disks := until (int $rack.disks) }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "doldam.metadata" (append $role (printf "datanode-%s" $rackName)) | nindent 2 }}
    doldam/rack: {{ quote $rackName }}
spec:
  serviceName: {{ include "doldam.name" $ }}-datanode
  replicas: {{ $own.replicas }}
  podManagementPolicy: Parallel
  # Rolling updates would stop one pod in every rack concurrently. The hook in roll.yaml replaces the pods instead.
  updateStrategy: { type: OnDelete }
  minReadySeconds: {{ $values.minReadySeconds }}
  persistentVolumeClaimRetentionPolicy: { whenDeleted: Retain, whenScaled: Retain }
  selector:
    matchLabels:
      {{- include "doldam.selector" $role | nindent 6 }}
      doldam/rack: {{ quote $rackName }}
  template:
    metadata:
      {{- include "doldam.serverMetadata" $role | nindent 6 }}
        doldam/rack: {{ quote $rackName }}
    spec:
      {{- include "doldam.serverPod" $role | nindent 6 }}
      {{- include "doldam.placement" $rack | nindent 6 }}
      containers:
        - name: datanode
          {{- include "doldam.container" (list $ $values.resources) | nindent 10 }}
            - { name: POD_NAME, valueFrom: { fieldRef: { apiVersion: v1, fieldPath: metadata.name } } }
            - { name: POD_IP, valueFrom: { fieldRef: { apiVersion: v1, fieldPath: status.podIP } } }
            - { name: NODE_NAME, valueFrom: { fieldRef: { apiVersion: v1, fieldPath: spec.nodeName } } }
          args:
            - datanode
            {{- range $disks }}
            - --dir=/disk{{ . }}/datanode
            {{- end }}
            - --listen=0.0.0.0:8030
            # Not a DNS name, whose old address would stay in caches after a restart.
            - --advertise=$(POD_IP):8030
            - --name=$(POD_NAME)
            - --host=$(NODE_NAME)
            - --rack=/{{ $rackName }}
            - --metrics-listen=0.0.0.0:8032
            {{- include "doldam.serverArgs" $server | nindent 12 }}
          ports:
            - { name: blocks, containerPort: 8030, protocol: TCP }
            - { name: metrics, containerPort: 8032, protocol: TCP }
          {{- include "doldam.probes" $ | nindent 10 }}
          volumeMounts:
            {{- include "doldam.serverMounts" $server | nindent 12 }}
            {{- if include "doldam.encrypts" $ }}
            - { name: key, mountPath: /secrets/disk, readOnly: true }
            {{- end }}
            {{- range $disks }}
            - { name: disk{{ . }}, mountPath: /disk{{ . }} }
            {{- end }}
      volumes:
        {{- include "doldam.serverVolumes" $server | nindent 8 }}
        {{- if include "doldam.encrypts" $ }}
        - name: key
          secret: { secretName: {{ include "doldam.name" $ }}-disk-key, optional: true, defaultMode: 0440 }
        {{- end }}
  volumeClaimTemplates:
    {{- range $disks }}
    {{- include "doldam.claim" (list $ "datanode" (printf "disk%d" .) $rack.storage) | nindent 4 }}
    {{- end }}
{{- end }}
