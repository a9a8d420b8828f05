apiVersion: v1
kind: Namespace
metadata:
  name: ministry
  labels: {pod-security.kubernetes.io/enforce: privileged}
---
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: csi.ministry}
spec:
  attachRequired: false
  fsGroupPolicy: File
  # With this, volumes are mounted again after a restart of the mounter.
  requiresRepublish: true
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: ministry}
provisioner: csi.ministry
parameters: {directory: standard}
allowVolumeExpansion: true
