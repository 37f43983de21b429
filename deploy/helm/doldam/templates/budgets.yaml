{{- range list "namenode" "datanode" "s3" }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "doldam.metadata" (list $ . .) | nindent 2 }}
spec:
  {{- if eq . "datanode" }}
  # maxUnavailable would overlook a rack while none of its pods exists.
  minAvailable: {{ sub (include "doldam.datanodeCount" $) 1 }}
  {{- else }}
  maxUnavailable: 1
  {{- end }}
  # An upgrade must be able to replace pods that cannot start.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "doldam.selector" (list $ .) | nindent 6 }}
{{- end }}
