// Watermill's publisher and subscriber carry on through a restart of the broker. Run it with .ci/restartable.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"strconv"
	"time"

	"github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill-amqp/v3/pkg/amqp"
	"github.com/ThreeDotsLabs/watermill/message"
)

const (
	topic = "orders"
	count = 40 // half of them before the restart
)

func main() {
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	ctx, cancel := context.WithTimeout(context.Background(), 4*time.Minute)
	defer cancel()
	config := amqp.NewDurablePubSubConfig(os.Getenv("AMQP_URL"), amqp.GenerateQueueNameTopicNameWithSuffix("billing"))
	config.Publish.ConfirmDelivery = true
	subscriber, err := amqp.NewSubscriber(config, watermill.NopLogger{})
	if err != nil {
		return err
	}
	publisher, err := amqp.NewPublisher(config, watermill.NopLogger{})
	if err != nil {
		return err
	}
	messages, err := subscriber.Subscribe(ctx, topic)
	if err != nil {
		return err
	}
	if err := publish(ctx, publisher, 0, count/2); err != nil {
		return err
	}
	// At the restart, one message is unacked and the others are ready.
	held := <-messages
	if held == nil {
		return errors.New("no message came")
	}
	if output, err := exec.CommandContext(ctx, os.Getenv("RESTART_BROKER")).CombinedOutput(); err != nil {
		return fmt.Errorf("restart: %w: %s", err, output)
	}
	held.Ack() // too late, so it comes again; until now the subscriber has waited for its handler
	if err := publish(ctx, publisher, count/2, count); err != nil {
		return err
	}
	for n := range count {
		m := <-messages
		if m == nil || string(m.Payload) != strconv.Itoa(n) {
			return fmt.Errorf("expected message %d, got %v", n, m)
		}
		m.Ack()
	}
	return errors.Join(publisher.Close(), subscriber.Close())
}

// publish retries, because the publisher fails while it reconnects.
func publish(ctx context.Context, publisher message.Publisher, from, to int) error {
	for n := from; n < to; {
		err := publisher.Publish(topic, message.NewMessage(watermill.NewUUID(), []byte(strconv.Itoa(n))))
		switch {
		case err == nil:
			n++
		case ctx.Err() != nil:
			return err
		default:
			time.Sleep(100 * time.Millisecond)
		}
	}
	return nil
}
