apiVersion: apps/v1
kind: Deployment
metadata: {name: ministry-controller}
spec:
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: ministry-controller}
  template:
    metadata:
      labels: {app: ministry-controller}
    spec:
      serviceAccountName: ministry-controller
      priorityClassName: system-cluster-critical
      nodeSelector: {kubernetes.io/os: linux}
      securityContext: {runAsUser: 0}
      containers:
        - name: controller
          image: ministry-csi
          # Renewal needs a copy of the secret that can be written.
          command: [ministry-csi, controller, --socket=/csi/csi.sock, --secret=/secret, --admin=/state/credentials, --root=/kubernetes]
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: sockets, mountPath: /csi}
            - {name: secret, mountPath: /secret}
            - {name: state, mountPath: /state}
        - name: provisioner
          image: csi-provisioner
          args: [--csi-address=/csi/csi.sock, --leader-election, --timeout=2m, --worker-threads=8]
          volumeMounts: [{name: sockets, mountPath: /csi}]
        - name: resizer
          image: csi-resizer
          args: [--csi-address=/csi/csi.sock, --leader-election, --timeout=2m, --handle-volume-inuse-error=false]
          volumeMounts: [{name: sockets, mountPath: /csi}]
        - name: snapshotter
          image: csi-snapshotter
          # The driver has no group snapshots, and the sidecar has no rights for them.
          args: [--csi-address=/csi/csi.sock, --leader-election, --timeout=2m, --feature-gates=CSIVolumeGroupSnapshot=false]
          volumeMounts: [{name: sockets, mountPath: /csi}]
      volumes:
        - {name: sockets, emptyDir: {}}
        - {name: state, emptyDir: {medium: Memory}}
        - {name: secret, secret: {secretName: ministry-operator}}
