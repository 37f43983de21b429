# Writes a file, reads and verifies it, and deletes it.
apiVersion: v1
kind: Pod
metadata:
  {{- include "doldam.metadata" (list . "test" "test") | nindent 2 }}
  annotations:
    helm.sh/hook: test
    # The pod stays for `helm test --logs`.
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  {{- include "doldam.clientPod" (list . (list "bench" "io" "--size=4MiB" "--runs=1")) | nindent 2 }}
