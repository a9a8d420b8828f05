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
      initContainers:
        # Renewal needs a folder that can be written.
        - name: credentials
          image: ministry-csi
          command: [sh, -ec, "umask 077; mkdir -p /state/credentials; cp -Lu /secret/* /state/credentials"]
          volumeMounts:
            - {name: secret, mountPath: /secret}
            - {name: state, mountPath: /state}
      containers:
        - name: controller
          image: ministry-csi
          command: [ministry-csi, controller, --socket=/csi/csi.sock, --admin=/state/credentials, --root=/kubernetes]
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: sockets, mountPath: /csi}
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
          args: [--csi-address=/csi/csi.sock, --leader-election, --timeout=2m]
          volumeMounts: [{name: sockets, mountPath: /csi}]
      volumes:
        - {name: sockets, emptyDir: {}}
        - {name: state, emptyDir: {medium: Memory}}
        - {name: secret, secret: {secretName: ministry-operator}}
