package integration_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api/client"
	"leat/api/internal/servertest"
	"leat/api/server"
)

// setup runs a broker with the HTTP API, and returns a client.
func setup(t testing.TB) *client.Client {
	t.Helper()
	return connect(t, startBroker(t))
}

// startBroker runs a broker with its own database until the test ends, and returns its URL.
func startBroker(t testing.TB) string {
	t.Helper()
	return servertest.Start(t, server.Config{}).URL
}

func connect(t testing.TB, address string) *client.Client {
	t.Helper()
	c, err := client.New(address, client.Options{Client: "tester"})
	require.NoError(t, err)
	t.Cleanup(c.Close)
	return c
}
