# Restores a backup into a new claim of one member. See docs/kubernetes.md.
# Set the Doldam image, the backup's name, and the claim's size and class. In all three claim names, replace 0 with the
# number of the member that has the backup. For an open cluster, replace the last command with `true`, and remove the
# volume `admin`.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-doldam-namenode-0
  labels:
    app.kubernetes.io/name: doldam
    app.kubernetes.io/instance: doldam
    app.kubernetes.io/component: namenode
spec:
  accessModes: [ReadWriteOnce]
  resources: { requests: { storage: 20Gi } }
---
apiVersion: v1
kind: Pod
metadata:
  name: doldam-restore
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: { type: RuntimeDefault }
  initContainers:
    # `kubectl logs doldam-restore -c list` shows this member's backups. Another member may have newer ones.
    - name: list
      image: busybox:1.37
      command: [ls, -l, /backups/doldam]
      securityContext: &restricted { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
      volumeMounts: &mounts
        - { name: data, mountPath: /data }
        - { name: backups, mountPath: /backups, readOnly: true }
        - { name: admin, mountPath: /secrets, readOnly: true }
        - { name: tmp, mountPath: /tmp }
    - name: restore
      image: doldam:0.2.0
      command: [/doldam, admin, restore, /backups/doldam/NAME.backup, --dir=/data/namenode]
      securityContext: *restricted
      volumeMounts: *mounts
  containers:
    - name: key
      image: busybox:1.37
      command: [sh, -ec, "umask 077; cd /data/namenode; mkdir -p security; cat /secrets/cluster.key > security/cluster.key; sync"]
      securityContext: *restricted
      volumeMounts: *mounts
  volumes:
    - { name: data, persistentVolumeClaim: { claimName: data-doldam-namenode-0 } }
    - { name: backups, persistentVolumeClaim: { claimName: backups-doldam-namenode-0 } }
    - { name: admin, secret: { secretName: doldam-admin, defaultMode: 0440 } }
    - { name: tmp, emptyDir: {} }
