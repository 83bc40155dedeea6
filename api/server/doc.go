// Package server runs a broker: the HTTP API and all parts behind it. The broker uses an existing
// PostgreSQL server, or starts a private one. leat serve only calls Run. Any other program can do the
// same (see the example).
//
// # OpenTelemetry
//
// The standard OTEL_ variables apply, including OTEL_SDK_DISABLED, OTEL_PROPAGATORS, OTEL_EXPORTER_OTLP_PROTOCOL=grpc and the
// exporters otlp, console and none. Log export, Zipkin, JSON or delta metrics and OTEL_CONFIG_FILE are ignored with a
// warning; baggage is not propagated. service.instance.id is the broker's host and port.
//
// # Restricted databases
//
// Leat also runs where pg_stat_activity is revoked, and leat doctor then suggests the grant. Without it, leat status and
// errors name a blocking session only by its process ID, and the pool's size ignores connections that others use. A relay
// that keeps its rows also waits for transactions of other databases. A broker that freezes in the middle of a statement
// keeps its locks until its connection ends.
//
// Without pg_logical_emit_message, a row lock makes a repeated ack durable instead. Without pg_read_file, the doctor does not
// know how much memory the server has. doctor.go lists the other functions that a hosted service may refuse.
//
// Reading order: config.go, server.go, broker.go, maintenance.go, doctor.go, first_admin.go, certificates.go, readiness.go, telemetry.go, database.go.
package server
