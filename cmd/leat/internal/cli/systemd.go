package cli

import (
	"context"
	"log/slog"
	"net"
	"os"
)

// systemdNotifier returns a function that sends the readiness notification for Type=notify units. It unsets the socket
// variable, because child processes such as PostgreSQL would otherwise notify too.
func systemdNotifier(log *slog.Logger) func() {
	const variable = "NOTIFY_SOCKET"
	socket := os.Getenv(variable)
	_ = os.Unsetenv(variable) // it fails only for an invalid name
	return func() {
		if socket == "" {
			return
		}
		conn, err := new(net.Dialer).DialContext(context.Background(), "unixgram", socket)
		if err == nil {
			defer conn.Close()
			_, err = conn.Write([]byte("READY=1"))
		}
		if err != nil {
			log.Error("tell systemd that the broker serves", "error", err)
		}
	}
}
