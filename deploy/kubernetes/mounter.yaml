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
      terminationGracePeriodSeconds: 90
      initContainers:
        # Renewal needs a folder that can be written.
        - name: credentials
          image: ministry-csi
          command: [sh, -ec, "umask 077; mkdir -p /state/credentials; cp -Lu /secret/* /state/credentials"]
          volumeMounts:
            - {name: secret, mountPath: /secret}
            - {name: state, mountPath: /state}
      containers:
        - name: mounter
          image: ministry-csi
          command: [ministry-csi, mounter, --socket=/csi/mounter.sock, --identity=/state/credentials]
          securityContext: {privileged: true}
          # No limit, because reaching it would end all mounts.
          resources:
            requests: {cpu: 250m, memory: 512Mi}
          volumeMounts:
            - {name: sockets, mountPath: /csi}
            - {name: state, mountPath: /state}
            - {name: plugins, mountPath: /var/lib/kubelet/plugins, mountPropagation: Bidirectional}
            - {name: connections, mountPath: /sys/fs/fuse/connections}
      volumes:
        - {name: sockets, hostPath: {path: /var/lib/kubelet/plugins/csi.ministry, type: DirectoryOrCreate}}
        - {name: plugins, hostPath: {path: /var/lib/kubelet/plugins, type: Directory}}
        - {name: connections, hostPath: {path: /sys/fs/fuse/connections, type: Directory}}
        - {name: state, emptyDir: {}}
        - {name: secret, secret: {secretName: ministry-client}}
