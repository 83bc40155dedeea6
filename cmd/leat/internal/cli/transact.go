package cli

import (
	"encoding/json/v2"
	"maps"
	"slices"

	"github.com/spf13/cobra"

	"leat/api"
	httpapi "leat/api/http"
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
		if err := httpapi.DecodeFile(data, &transaction); err != nil {
			return usageErrorf(cmd, "the input is not a transaction: %v", err)
		}
		if err := checkNullVersions(cmd, data); err != nil {
			return err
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
				t.row("cancelled " + pluralize(part.Cancelled, "message") + " in " + transaction.Cancel[i].Queue + leftInFlightText(part.InFlight))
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

// checkNullVersions refuses a null in expectedVersions, which api.Transaction would read as 0, while the route skips its check.
func checkNullVersions(cmd *cobra.Command, data []byte) error {
	var transaction struct {
		Publish []struct {
			Channel          string            `json:"channel"`
			ExpectedVersions map[string]*int64 `json:"expectedVersions"`
		} `json:"publish"`
	}
	if err := json.Unmarshal(data, &transaction, wire.Any); err != nil {
		return err
	}
	for _, part := range transaction.Publish {
		for _, key := range slices.Sorted(maps.Keys(part.ExpectedVersions)) {
			if part.ExpectedVersions[key] == nil {
				return usageErrorf(cmd, "expectedVersions of %s has null for %q: write 0 for a new key, or leave the key out to skip the check", part.Channel, key)
			}
		}
	}
	return nil
}
