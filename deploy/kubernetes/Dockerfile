# The image of the driver. docs/operations/kubernetes.md describes its use.
FROM debian:12-slim

COPY ministryctl ministry-csi /usr/bin/
ENTRYPOINT ["ministry-csi"]
