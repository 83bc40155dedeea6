// Package sandbox is leat sandbox: it gives each test of an application a real, empty broker. The test kits of the three
// clients call it, so that the rules for draining, skipping and comparing exist once.
//
// It runs a temporary PostgreSQL with a migrated template database. A test's broker is server.Run on a copy of the
// template, with a port of its own. The sandbox uses only that broker's public API. So ordinary brokers have no code for
// tests, and a kit cannot reach a database that the sandbox has not created.
//
// # Protocol
//
// POST /brokers takes a configuration file, or an empty body. The first line of the response is JSON with url, databaseUrl
// and controlUrl. The response then stays open, and the broker is deleted when the caller disconnects, also by crashing.
//
// A POST to the controlUrl, followed by the name of an action, takes a command and returns a result:
//
//	/drain        channel, timeout     waits until consumers have finished a queue, and skips its backoffs
//	/wait         messageId, timeout   waits for a flow, and skips all backoffs
//	/skip-delays                       makes all delayed messages due
//	/published    channel              lists what the channel has received
//	/assert       channel, expected    compares that with a list of messages
//
// Errors are problems, as in the broker's API. Their detail is the text for the failed test.
//
// Reading order: sandbox.go, broker.go, waiting.go, published.go.
package sandbox
