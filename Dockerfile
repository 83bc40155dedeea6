# The image of a broker. docs/operations/deployment.md tells how to use it.
FROM --platform=$BUILDPLATFORM golang:1.26 AS build
ARG TARGETOS TARGETARCH VERSION
ENV CGO_ENABLED=0 GOOS=$TARGETOS GOARCH=$TARGETARCH
WORKDIR /src
COPY . .
RUN --mount=type=cache,target=/go/pkg/mod --mount=type=cache,target=/root/.cache/go-build \
    make build VERSION="$VERSION"

# It has the user nonroot with a home folder, certificates of authorities, and no shell.
FROM gcr.io/distroless/static-debian13:nonroot
ARG VERSION
LABEL org.opencontainers.image.title="Leat" \
      org.opencontainers.image.description="An event-sourced message broker on PostgreSQL" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.version="$VERSION"
COPY --from=build /src/bin/leat /usr/local/bin/
ENV LEAT_LISTEN=0.0.0.0:8080 LEAT_TOKEN_FILE=/home/nonroot/admin.token
EXPOSE 8080
HEALTHCHECK --interval=10s --timeout=5s --start-period=1m CMD ["leat", "ready"]
ENTRYPOINT ["leat"]
CMD ["serve"]
