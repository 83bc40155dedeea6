package cli

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"

	"github.com/spf13/cobra"

	"leat/api/server"
)

// brokerToBench finds a broker at c.url. If no URL was given and no broker responds, it starts one and changes c.url.
// stop shuts that broker down.
func (c *cli) brokerToBench(cmd *cobra.Command) (started bool, stop func() error, err error) {
	err = c.awaitLive(cmd.Context())
	_, absent := asUnreachableError(err)
	if named := c.isGlobalFlagSet("url") || c.contextName != ""; !absent || named {
		return false, func() error { return nil }, err
	}
	fmt.Fprintf(cmd.ErrOrStderr(), "leat: no broker responds at %s; starting one for this measurement\n", c.url)
	defer showSpinner("start")()
	stop, err = c.startBroker(cmd.Context())
	return true, stop, err
}

// awaitLive waits until the broker responds.
func (c *cli) awaitLive(ctx context.Context) error {
	broker, err := c.newClient()
	if err != nil {
		return err
	}
	defer broker.Close()
	return broker.Live(ctx)
}

// startBroker runs a broker in this process, with a private PostgreSQL in a temporary
// folder. stop ends the broker and removes the folder.
func (c *cli) startBroker(ctx context.Context) (stop func() error, err error) {
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return nil, fmt.Errorf("listen: %w", err)
	}
	dir, err := os.MkdirTemp("", "leat-bench-")
	if err != nil {
		return nil, errors.Join(fmt.Errorf("make data folder: %w", err), listener.Close())
	}
	ignoreLibpqVariables()
	// After an interruption, the broker runs on until the channel is deleted.
	serving, end := context.WithCancel(context.WithoutCancel(ctx))
	ended := make(chan error, 1)
	config := server.Config{Listener: listener, Data: dir, Logger: newLogger(os.Stderr, slog.LevelError)}
	go func() { ended <- server.Run(serving, config) }()
	stop = func() error {
		end()
		return errors.Join(<-ended, os.RemoveAll(dir))
	}
	c.url = "http://" + listener.Addr().String()
	c.savedContext = &savedContext{} // a saved context must not redirect the load
	// The request waits in the listen backlog until the broker serves.
	if err := c.awaitLive(ctx); err != nil {
		if failed := stop(); failed != nil && ctx.Err() == nil {
			return nil, failed // the broker's own error says why it does not respond
		}
		return nil, err
	}
	return stop, nil
}
