apiVersion: apps/v1
kind: DaemonSet
metadata: {name: ministry-node}
spec:
  selector:
    matchLabels: {app: ministry-node}
  template:
    metadata:
      labels: {app: ministry-node}
    spec:
      priorityClassName: system-node-critical
      automountServiceAccountToken: false
      nodeSelector: {kubernetes.io/os: linux}
      tolerations: [{operator: Exists}]
      securityContext: {runAsUser: 0}
      containers:
        - name: node
          image: ministry-csi
          command: [ministry-csi, node, --socket=/csi/csi.sock, --mounter=/csi/mounter.sock, "--name=$(NODE)"]
          env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
          securityContext: {privileged: true}
          volumeMounts:
            - {name: sockets, mountPath: /csi}
            - {name: kubelet, mountPath: /var/lib/kubelet, mountPropagation: Bidirectional}
        - name: registrar
          image: csi-node-driver-registrar
          args: [--csi-address=/csi/csi.sock, --kubelet-registration-path=/var/lib/kubelet/plugins/csi.ministry/csi.sock]
          volumeMounts:
            - {name: sockets, mountPath: /csi}
            - {name: registration, mountPath: /registration}
      volumes:
        - {name: sockets, hostPath: {path: /var/lib/kubelet/plugins/csi.ministry, type: DirectoryOrCreate}}
        - {name: kubelet, hostPath: {path: /var/lib/kubelet, type: Directory}}
        - {name: registration, hostPath: {path: /var/lib/kubelet/plugins_registry, type: Directory}}
