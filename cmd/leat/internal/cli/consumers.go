package cli

import (
	"github.com/spf13/cobra"

	"leat/api"
)

func consumersCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{Use: "consumers [queue]", Short: "List consumers: the connected ones, and then all that took or settled messages; the most recent first"}
	limit := cmd.Flags().IntP("limit", "n", 100, "show at most this many, 1 to 1000")
	connections := cmd.Flags().Bool("connections", false, "show a row for each connection, with the messages that it has had for some seconds")
	cmd.RunE = c.withBroker(func(c *call) error {
		f, err := activityFilter(cmd, c.args, *limit)
		if err != nil {
			return err
		}
		list, err := c.broker.Consumers(c.ctx(), f)
		if err != nil {
			return err
		}
		if *connections {
			return c.show(list, func(t *table) { connectionRows(t, list) })
		}
		return c.show(list, func(t *table) { consumerRows(t, list) })
	})
	return cmd
}

func consumerRows(t *table, list api.ConsumerList) {
	t.startList("consumers", "CHANNEL", "CONSUMER", "CONNECTIONS", "LAST SEEN", "IN FLIGHT", "SINCE", "OLDEST", "DELIVERED", "ACKED", "FAILED", "RELEASED")
	for _, a := range list.Consumers {
		oldest := emptyCell
		if a.OldestMessageID != 0 {
			oldest = a.OldestMessageID.String()
		}
		t.row(a.Channel, textOrDash(a.Consumer), len(a.Connections), a.LastSeen, a.InFlight, a.HeldSince, oldest, a.Delivered, a.Acked, a.Failed, a.Released)
	}
}

func connectionRows(t *table, list api.ConsumerList) {
	t.startList("connections", "CHANNEL", "CONSUMER", "ADDRESS", "CONNECTED", "PREFETCH", "IN FLIGHT", "SINCE")
	for _, a := range list.Consumers {
		for _, k := range a.Connections {
			var inFlight any = emptyCell
			if k.InFlight > 0 {
				inFlight = k.InFlight
			}
			t.row(a.Channel, textOrDash(a.Consumer), textOrDash(k.Client), k.Since, k.Prefetch, inFlight, k.HeldSince)
		}
	}
}

func addAddressFlag(cmd *cobra.Command, whose *api.RelieveRequest) {
	cmd.Flags().StringVar(&whose.Address, "address", "", "only the consumer's connection from this address, as leat consumers --connections shows it")
	rejectRepeatedOrEmpty(cmd, "address")
}

func releaseConsumer(c *call, whose api.RelieveRequest) error {
	result, err := c.broker.ReleaseConsumer(c.ctx(), c.args[0], whose)
	if err != nil {
		return err
	}
	return c.printResult(result, "%d released", result.Released)
}

func disconnectCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "disconnect <channel> <consumer>",
		Short: "Disconnect a consumer, and release its messages for the others",
		Long: "Disconnect a consumer at all brokers, and release its messages for the others. The attempts do not count.\n" +
			"Leat's clients cancel their handlers, and end with consumer_disconnected instead of connecting again.\n" +
			"An AMQP consumer is cancelled. leat consumers lists the names.\n\n" +
			"If several workers share a name, leat consumers --connections shows which connection holds old messages, and\n" +
			"--address selects it.\n\n" +
			"For a stream, name a reader that leat point show lists. Its partitions go to the other members of its group.",
	}
	var whose api.RelieveRequest
	addAddressFlag(cmd, &whose)
	cmd.RunE = c.withBroker(func(c *call) error {
		whose.Consumer = c.args[1]
		result, err := c.broker.DisconnectConsumer(c.ctx(), c.args[0], whose)
		if err != nil {
			return err
		}
		return c.printResult(result, "%d disconnected, %d released", result.Connections, result.Released)
	})
	return cmd
}
