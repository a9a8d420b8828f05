# The rights of the controller's sidecars. The driver itself never calls the API server.
apiVersion: v1
kind: ServiceAccount
metadata: {name: ministry-controller}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: ministry-controller}
rules:
  - {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch, create, patch, delete]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, watch, update]}
  - {apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [patch]}
  - {apiGroups: [""], resources: [nodes], verbs: [get, list, watch]}
  - {apiGroups: [""], resources: [events], verbs: [list, watch, create, update, patch]}
  - {apiGroups: [storage.k8s.io], resources: [storageclasses, csinodes, volumeattributesclasses], verbs: [get, list, watch]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotclasses], verbs: [get, list, watch]}
  # The provisioner puts a finalizer on a snapshot while it makes a volume from it.
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshots], verbs: [get, list, watch, update]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents], verbs: [get, list, watch, update, patch]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents/status], verbs: [update, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: ministry-controller}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: ministry-controller}
subjects: [{kind: ServiceAccount, name: ministry-controller, namespace: ministry}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: ministry-controller}
rules:
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, list, watch, create, update, delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: ministry-controller}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: ministry-controller}
subjects: [{kind: ServiceAccount, name: ministry-controller, namespace: ministry}]
