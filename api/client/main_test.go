package client_test

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api/client"
	"leat/api/internal/exampletest"
)

func TestMain(m *testing.M) { os.Exit(exampletest.Main(m)) }

func connect(t testing.TB, address string) *client.Client {
	t.Helper()
	c, err := client.New(address, client.Options{Client: "tester"})
	require.NoError(t, err)
	t.Cleanup(c.Close)
	return c
}
