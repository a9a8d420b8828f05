# An image with the Debian package of Ministry. docs/operations/containers.md describes its use.
#
#   deploy/deb/build --output deploy/container
#   docker build --tag ministry deploy/container
FROM debian:12-slim

COPY ministry_*.deb /tmp/
# hadolint ignore=DL3008
RUN apt-get update \
    && apt-get install --yes --no-install-recommends /tmp/ministry_*.deb ca-certificates fuse3 \
    && rm -rf /var/lib/apt/lists/* /tmp/ministry_*.deb

COPY node /usr/local/bin/ministry-node

VOLUME ["/var/lib/ministry", "/cluster"]
EXPOSE 7400 7500
STOPSIGNAL SIGTERM
ENTRYPOINT ["ministry-node"]
