# This needs the definitions and the controller of Kubernetes for volume snapshots.
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata: {name: ministry}
driver: csi.ministry
deletionPolicy: Delete
