// Package sandbox is leat sandbox: it gives each test of an application a real, empty broker. The test kits of the three
// clients call it, so that the rules for draining, skipping and comparing exist once.
//
// It runs a temporary PostgreSQL with a migrated template database. A test's broker is server.Run on a copy of the
// template, with a port of its own. The sandbox uses that broker's public API, and one command that shortens the
// cool-downs of circuits. So ordinary brokers have no routes for tests, and a kit cannot reach a database that the sandbox has
// not created.
//
// # Protocol
//
// POST /brokers takes a configuration file, or an empty body. The first line of the response is JSON with url, databaseUrl,
// controlUrl and applicationUrlFile. The response then stays open, and the broker is deleted when the caller disconnects, also
// by crashing.
//
// A POST to the controlUrl, followed by the name of an action, takes a command and returns a result:
//
//	/drain            channel, timeout          waits until consumers have finished a queue, and skips its backoffs
//	/drain-point      channel, point, timeout   waits until a replication point has caught up, and shortens its backoff
//	/wait             messageId, timeout        waits for a flow, and skips all backoffs
//	/skip-delays                                makes all delayed messages due, in the order of their times, and ends all cool-downs
//	/skip-time        by                        does so for those that are due within that time, and shifts the others
//	/published        channel                   lists what the channel has received
//	/assert           channel, expected         compares that with a list of payloads
//	/assert-messages  also withoutCancelled     compares keys, headers and delays too
//
// A sandbox ignores the fields that it does not know. So a new option comes with a new action, which an older sandbox refuses.
//
// Errors are problems, as in the broker's API. Their detail is the text for the failed test.
//
// Reading order: sandbox.go, broker.go, waiting.go, skipping.go, circuits.go, published.go.
package sandbox
