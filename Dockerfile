# The images of a broker. docs/operations/deployment.md tells how to use them.
FROM --platform=$BUILDPLATFORM golang:1.27 AS build
ARG TARGETOS TARGETARCH VERSION
ENV CGO_ENABLED=0 GOOS=$TARGETOS GOARCH=$TARGETARCH
WORKDIR /src
COPY . .
RUN --mount=type=cache,target=/go/pkg/mod --mount=type=cache,target=/root/.cache/go-build \
    make build VERSION="$VERSION" && .ci/notices >bin/THIRD_PARTY_NOTICES

# With --target standalone, the broker runs its embedded PostgreSQL. Existing volumes need this major version.
FROM postgres:18-trixie AS standalone
ARG VERSION
LABEL org.opencontainers.image.title="Leat" \
      org.opencontainers.image.description="An event-sourced message broker, with its PostgreSQL" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.version="$VERSION"
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /src/bin/leat /usr/local/bin/
COPY --from=build /src/LICENSE /src/bin/THIRD_PARTY_NOTICES /usr/share/doc/leat/
# The base image declares /var/lib/postgresql as a volume, which this user owns.
USER postgres
ENV LEAT_LISTEN=0.0.0.0:8080 LEAT_REQUIRE_AUTH=true LEAT_DATA=/var/lib/postgresql/leat LEAT_TOKEN_FILE=/var/lib/postgresql/leat/admin.token
EXPOSE 8080
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=10s --timeout=5s --start-period=1m CMD ["leat", "ready"]
ENTRYPOINT ["leat"]
CMD ["serve"]

# The default image has the user nonroot with a home folder, certificates of authorities, and no shell.
FROM gcr.io/distroless/static-debian13:nonroot
ARG VERSION
LABEL org.opencontainers.image.title="Leat" \
      org.opencontainers.image.description="An event-sourced message broker on PostgreSQL" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.version="$VERSION"
COPY --from=build /src/bin/leat /usr/local/bin/
COPY --from=build /src/LICENSE /src/bin/THIRD_PARTY_NOTICES /usr/share/doc/leat/
ENV LEAT_LISTEN=0.0.0.0:8080 LEAT_REQUIRE_AUTH=true LEAT_TOKEN_FILE=/home/nonroot/admin.token
EXPOSE 8080
HEALTHCHECK --interval=10s --timeout=5s --start-period=1m CMD ["leat", "ready"]
ENTRYPOINT ["leat"]
CMD ["serve"]
