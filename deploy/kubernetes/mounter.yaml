# The mounts of a machine end with this pod. Drain the machine before you delete it.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: ministry-mounter}
spec:
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels: {app: ministry-mounter}
  template:
    metadata:
      labels: {app: ministry-mounter}
    spec:
      priorityClassName: system-node-critical
      automountServiceAccountToken: false
      nodeSelector: {kubernetes.io/os: linux}
      tolerations: [{operator: Exists}]
      hostNetwork: true
      # The pod's first process then reaps orphans.
      shareProcessNamespace: true
      # It waits 45 s for other pods, and then for the last changes of the mounts.
      terminationGracePeriodSeconds: 90
      containers:
        - name: mounter
          image: ministry-csi
          # Renewal needs a copy of the secret that can be written.
          command: [ministry-csi, mounter, --socket=/csi/mounter.sock, --secret=/secret, --identity=/state/credentials]
          securityContext: {privileged: true}
          # No limit, because reaching it would restart the workers of all mounts.
          resources:
            requests: {cpu: 250m, memory: 512Mi}
          volumeMounts:
            - {name: sockets, mountPath: /csi}
            - {name: secret, mountPath: /secret}
            - {name: state, mountPath: /state}
            - {name: spool, mountPath: /var/spool/ministry}
            - {name: plugins, mountPath: /var/lib/kubelet/plugins, mountPropagation: Bidirectional}
            - {name: connections, mountPath: /sys/fs/fuse/connections}
      volumes:
        - {name: sockets, hostPath: {path: /var/lib/kubelet/plugins/csi.ministry, type: DirectoryOrCreate}}
        - {name: plugins, hostPath: {path: /var/lib/kubelet/plugins, type: Directory}}
        - {name: connections, hostPath: {path: /sys/fs/fuse/connections, type: Directory}}
        - {name: state, emptyDir: {}}
        # Unsent changes must outlast this pod.
        - {name: spool, hostPath: {path: /var/lib/kubelet/plugins/csi.ministry/spool, type: DirectoryOrCreate}}
        - {name: secret, secret: {secretName: ministry-client}}
