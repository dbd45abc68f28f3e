# syntax=docker/dockerfile:1
# Image with kvnode and kvclient. Build it from the repository root:
#   docker build -t kvonce -f deploy/Dockerfile .
FROM golang:1.27.5 AS build
WORKDIR /src
COPY . .
RUN --mount=type=cache,target=/go/pkg/mod --mount=type=cache,target=/root/.cache/go-build \
    CGO_ENABLED=0 go build -trimpath -o /out/ ./cmd/kvnode ./cmd/kvclient
RUN install -d -m 0700 /state/kvonce && install -d -m 1777 /base/tmp

FROM scratch
LABEL org.opencontainers.image.version="0.12.0-dev"
COPY --from=build /base/ /
COPY --from=build /out/ /usr/bin/
# The continuous backup needs the public CAs to verify an S3 endpoint.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build --chown=65532:65532 /state/ /var/lib/
USER 65532:65532
ENV PATH=/usr/bin \
    KVNODE_DATA_DIR=/var/lib/kvonce \
    KVNODE_LISTEN_CLIENT=:4101 KVNODE_LISTEN_RAFT=:4201 KVNODE_LISTEN_HTTP=:4301 \
    KVCLIENT_ENDPOINTS=127.0.0.1:4101
VOLUME /var/lib/kvonce
EXPOSE 4101 4201 4301
# Healthy means ready: the node is in a cluster, knows the leader and has caught up.
HEALTHCHECK --interval=10s --start-interval=1s --start-period=5m CMD ["kvnode", "admin", "ready"]
ENTRYPOINT ["kvnode"]
