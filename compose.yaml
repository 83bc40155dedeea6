# Two brokers with their PostgreSQL, Prometheus and Grafana. docs/operations/deployment.md tells how to use it.
name: leat

x-service: &service
  restart: unless-stopped
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  logging: {driver: local} # deletes old lines

x-broker: &broker
  <<: *service
  image: leat
  pull_policy: build # leat-1 builds it for both
  read_only: true
  stop_grace_period: 30s
  depends_on: {postgres: {condition: service_healthy}}
  networks: [default, database]
  volumes:
    - token:/home/nonroot # both brokers have the token of the first administrator
    - password:/run/password:ro
  environment:
    LEAT_DATABASE_URL: postgres://leat@postgres/leat
    PGPASSFILE: /run/password/pgpass
    LEAT_METRICS_LISTEN: 0.0.0.0:9464 # not published: Prometheus reads it

services:
  leat-1:
    <<: *broker
    build: {context: ., args: {VERSION: "${VERSION:-}"}}
    ports: ["127.0.0.1:8080:8080"]

  leat-2:
    <<: *broker
    ports: ["127.0.0.1:8081:8080"]

  # Draws the database's password at the first start. A database that was created without a password ignores it.
  password:
    <<: *service
    restart: "no"
    image: postgres:18
    network_mode: none
    volumes: ["password:/run/password"]
    working_dir: /run/password
    entrypoint:
      - sh
      - -ec
      - |
        [ -s postgres ] || od -An -N16 -tx1 /dev/urandom | tr -d ' ' >postgres
        [ -s pgpass ] || sed 's/^/postgres:5432:*:leat:/' postgres >pgpass
        sync postgres pgpass .

  postgres:
    <<: *service
    image: postgres:18
    user: postgres
    entrypoint: # a POSTGRES_PASSWORD in your override file wins, because the image refuses to start with both
      - sh
      - -c
      - printenv POSTGRES_PASSWORD | grep -q . && unset POSTGRES_PASSWORD_FILE; exec "$$0" "$$@"
      - docker-entrypoint.sh
    command: [postgres, -c, wal_level=logical]
    shm_size: 256m
    stop_grace_period: 2m
    environment:
      POSTGRES_USER: leat
      POSTGRES_PASSWORD_FILE: /run/password/postgres
    depends_on: {password: {condition: service_completed_successfully}}
    networks: [database]
    volumes: ["postgres:/var/lib/postgresql", "password:/run/password:ro"]
    healthcheck:
      test: [CMD, pg_isready, --host=127.0.0.1, --username=leat] # while it initializes, it has only a socket
      interval: 2s
      start_period: 1m

  prometheus:
    <<: *service
    image: prom/prometheus:v3.16.0
    read_only: true
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./docs/monitoring/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./docs/monitoring/alerts.yml:/etc/prometheus/alerts.yml:ro
      - prometheus:/prometheus

  grafana:
    <<: *service
    image: grafana/grafana:13.4.0
    ports: ["127.0.0.1:3000:3000"]
    environment: # no passwords: every visitor may look, and none may change anything
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_SECURITY_DISABLE_INITIAL_ADMIN_CREATION: "true"
    configs:
      - {source: datasources, target: /etc/grafana/provisioning/datasources/leat.yaml}
      - {source: dashboards, target: /etc/grafana/provisioning/dashboards/leat.yaml}
    volumes: ["./docs/monitoring/dashboard.json:/etc/grafana/leat/dashboard.json:ro"]

configs:
  datasources:
    content: |
      apiVersion: 1
      datasources: [{name: Prometheus, type: prometheus, url: "http://prometheus:9090", isDefault: true}]
  dashboards:
    content: |
      apiVersion: 1
      providers: [{name: Leat, type: file, options: {path: /etc/grafana/leat}}]

networks:
  database: {internal: true}

volumes:
  token:
  password:
  postgres:
  prometheus:
