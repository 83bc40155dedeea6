package client_test

import (
	"context"
	"fmt"
	"slices"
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

// demo replaces the testing.TB that an example does not have.
type demo struct {
	testing.TB
	ends []func()
}

func (*demo) Name() string                   { return "Example" }
func (*demo) Helper()                        {}
func (*demo) Context() context.Context       { return context.Background() }
func (d *demo) Cleanup(end func())           { d.ends = append(d.ends, end) }
func (*demo) Errorf(format string, a ...any) { fmt.Printf(format+"\n", a...) }
func (*demo) FailNow()                       { panic("the example failed") }

// start runs a broker for an example, and returns a client.
func start() (leat *client.Client, end func()) {
	d := &demo{}
	leat = setup(d)
	return leat, func() {
		for _, end := range slices.Backward(d.ends) {
			end()
		}
	}
}
