package server_test

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"syscall"

	"golang.org/x/sync/errgroup"

	"leat/api"
	"leat/api/client"
	"leat/api/server"
)

// A program with a broker of its own, on a private PostgreSQL. The broker has its own context, and stops after the
// worker. If both stopped at once, the broker could miss the worker's last acks, and deliver those messages again.
func ExampleRun() {
	data, err := os.MkdirTemp("", "leat-example-")
	check(err)
	defer func() { check(os.RemoveAll(data)) }()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(err)
	ready := make(chan struct{})
	config := server.Config{Listener: listener, Data: data, Serving: func() { close(ready) }, Logger: slog.New(slog.DiscardHandler)}

	brokerCtx, stopBroker := context.WithCancel(context.Background())
	signalCtx, stopSignals := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stopSignals()
	group, workerCtx := errgroup.WithContext(signalCtx) // ends at a signal, or if the broker fails

	group.Go(func() error { return server.Run(brokerCtx, config) })
	group.Go(func() error {
		defer stopBroker() // only after the worker has returned
		select {
		case <-ready:
			return work(workerCtx, "http://"+listener.Addr().String())
		case <-workerCtx.Done():
			return nil
		}
	})
	check(group.Wait())
	// Output: sent "Welcome, Ann"
}

func work(ctx context.Context, url string) error {
	leat, err := client.New(url, client.Options{})
	if err != nil {
		return err
	}
	defer leat.Close()
	if _, err := leat.DeclareChannel(ctx, "mails", api.ChannelSpec{}); err != nil {
		return err
	}
	if _, err := leat.Publish(ctx, "mails", api.Message{Payload: []byte(`"Welcome, Ann"`)}); err != nil {
		return err
	}
	return leat.Consume(ctx, "mails", client.ConsumeConfig{}, func(_ context.Context, mail api.Delivery) error {
		fmt.Println("sent", string(mail.Payload))
		return client.ErrStop // a real worker returns nil, and runs until the signal
	})
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
