package server_test

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"

	"leat/api"
	"leat/api/client"
	"leat/api/server"
)

// A program with a broker of its own, on a private PostgreSQL.
func ExampleRun() {
	data, err := os.MkdirTemp("", "leat-example-")
	check(err)
	defer func() { check(os.RemoveAll(data)) }()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(err)
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	serving := make(chan struct{})
	config := server.Config{Listener: listener, Data: data, Serving: func() { close(serving) }, Logger: slog.New(slog.DiscardHandler)}
	go func() { ended <- server.Run(ctx, config) }()
	select {
	case <-serving:
	case err := <-ended:
		panic(err)
	}

	broker, err := client.New("http://"+listener.Addr().String(), client.Options{})
	check(err)
	_, err = broker.DeclareChannel(ctx, "mails", api.ChannelSpec{})
	check(err)
	_, err = broker.Publish(ctx, "mails", api.Message{Payload: []byte(`"to Ann"`)})
	check(err)
	check(broker.Consume(ctx, "mails", client.ConsumeConfig{}, func(_ context.Context, mail api.Delivery) error {
		fmt.Println(string(mail.Payload))
		return client.ErrStop
	}))

	broker.Close()
	stop()
	check(<-ended)
	// Output: "to Ann"
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
