package cli

import (
	"github.com/go-json-experiment/json"
	"github.com/spf13/cobra"

	"leat/api"
	"leat/eventstore/wire"
)

func transactCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "transact <file|->",
		Short: "Publish, ack, cancel and commit atomically",
		Long:  "Run the transaction in a JSON file, which has the fields of POST /v1/transactions. All of it takes effect, or none.",
		Example: `  echo '{"publish": [{"channel": "invoices", "messages": [{"payload": 1}]}],
         "ack": [{"queue": "orders", "receipts": ["57:12"]}]}' | leat transact -`,
	}
	cmd.RunE = c.withBroker(func(c *call) error {
		data, err := readInput(cmd, c.args[0])
		if err != nil {
			return err
		}
		var transaction api.Transaction
		if err := json.Unmarshal(data, &transaction, wire.Any, json.RejectUnknownMembers(true)); err != nil {
			return usageErrorf(cmd, "the input is not a transaction: %v", explainJSONError(data, err))
		}
		c.inheritCause()
		result, err := c.broker.Transact(c.ctx(), transaction)
		if err != nil {
			return err
		}
		return c.show(result, func(t *table) {
			if result.Duplicate {
				t.row("the acks and commits were done before, so nothing was published")
				return
			}
			for i, part := range result.Cancel {
				t.row("cancelled " + pluralize(part.Cancelled, "message") + " in " + transaction.Cancel[i].Queue)
			}
			for i, published := range result.Publish {
				t.row("in " + transaction.Publish[i].Channel + ":")
				publishedRows(t, published)
			}
			t.row("committed the transaction")
		})
	})
	return cmd
}
