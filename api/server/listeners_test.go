package server_test

import (
	"net"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api/internal/servertest"
	"leat/api/server"
)

func TestFailedStartClosesTheListeners(t *testing.T) {
	t.Parallel()
	for name, config := range map[string]server.Config{
		"signing key":     {SigningKey: "missing.key"},
		"configuration":   {Configuration: "missing.yml"},
		"HTTP address":    {Listen: "no port"},
		"metrics address": {MetricsListen: "no port"},
		"certificate":     {TLSCert: "missing.crt", TLSKey: "missing.key"},
	} {
		config.Data = t.TempDir()
		config.AMQPListener = servertest.Listen(t)
		if config.Listen == "" {
			config.Listener = servertest.Listen(t)
		}
		require.Error(t, server.Run(t.Context(), config), name)
		assert.ErrorIs(t, config.AMQPListener.Close(), net.ErrClosed, name)
		if config.Listener != nil {
			assert.ErrorIs(t, config.Listener.Close(), net.ErrClosed, name)
		}
	}
}
