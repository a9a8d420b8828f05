# Replace `localhost` by the registries of your images. The sidecars are those of the Kubernetes CSI project.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: ministry
resources: [driver.yaml, rbac.yaml, controller.yaml, mounter.yaml, node.yaml]
images:
  - {name: ministry-csi, newName: localhost/ministry-csi, newTag: local}
  - {name: csi-provisioner, newName: localhost/sig-storage/csi-provisioner, newTag: v6.4.0}
  - {name: csi-resizer, newName: localhost/sig-storage/csi-resizer, newTag: v2.3.0}
  - {name: csi-snapshotter, newName: localhost/sig-storage/csi-snapshotter, newTag: v8.7.0}
  - {name: csi-node-driver-registrar, newName: localhost/sig-storage/csi-node-driver-registrar, newTag: v2.18.0}
