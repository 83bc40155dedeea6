// Package server runs a broker: the HTTP API and all parts behind it. The broker uses an existing
// PostgreSQL server, or starts a private one. leat serve only calls Run. Any other program can do the
// same (see the example). Run, Config and its constants are public. The other functions serve the command line, and may
// change in any release.
//
// docs/operations/postgresql.md says what a broker loses on a hosted service that refuses some functions, and
// docs/reference/settings.md which variables of OpenTelemetry apply.
//
// Reading order: config.go, server.go, broker.go, maintenance.go, doctor.go, first_admin.go, certificates.go, readiness.go, telemetry.go, database.go.
package server
