# A pod that uses the cluster's directory /reports as /mnt/doldam/reports. See docs/kubernetes.md.
# Set the Doldam image, and store a credentials file in the Secret doldam-user. The namespace must allow privileged pods.
apiVersion: v1
kind: Pod
metadata:
  name: doldam-mount-example
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  # The mount saves open files after the application has stopped. If it is killed instead, the pod cannot be removed
  # until you run `umount` on the machine.
  terminationGracePeriodSeconds: 120
  initContainers:
    # The mount point is a subdirectory, because no container can start with a dead mount as its volume.
    # It is read-only, so that the application cannot write to the local disk while the mount restarts.
    - name: mount-point
      image: busybox:1.37
      command: [mkdir, -p, -m, "555", /mnt/doldam/reports]
      volumeMounts:
        - { name: shared, mountPath: /mnt/doldam }
    - name: mount
      image: doldam:0.2.0
      # Makes this a sidecar, which starts before the application and stops after it.
      restartPolicy: Always
      command: [/doldam]
      args:
        - mount
        - --credentials=/secrets/credentials
        - --allow-other
        - --memory=256MiB
        - --metrics-listen=0.0.0.0:8025
        - /reports
        - /mnt/doldam/reports
      securityContext: { privileged: true, runAsUser: 0, runAsGroup: 0 }
      startupProbe:
        httpGet: { path: /readyz, port: 8025 }
        periodSeconds: 1
        failureThreshold: 120
      resources:
        requests: { cpu: 50m, memory: 256Mi }
        limits: { memory: 512Mi }
      volumeMounts:
        - { name: shared, mountPath: /mnt/doldam, mountPropagation: Bidirectional }
        - { name: credentials, mountPath: /secrets, readOnly: true }
        - { name: staging, mountPath: /var/tmp }
  containers:
    - name: app
      image: busybox:1.37
      command: [sh, -ec, "cd /mnt/doldam/reports; echo hello > hello.txt; cat hello.txt"]
      securityContext: { runAsUser: 1000, runAsGroup: 1000, allowPrivilegeEscalation: false }
      volumeMounts:
        - { name: shared, mountPath: /mnt/doldam, mountPropagation: HostToContainer }
  volumes:
    - { name: shared, emptyDir: {} }
    - { name: staging, emptyDir: {} }
    - { name: credentials, secret: { secretName: doldam-user, defaultMode: 0400 } }
