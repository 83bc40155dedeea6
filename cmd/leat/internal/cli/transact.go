package cli

import (
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/eventstore/literal"
	"leat/eventstore/wire"
)

// routeTimes reads times in all the spellings that the HTTP API accepts. As there, a time without an offset is in UTC.
var routeTimes = json.WithUnmarshalers(json.UnmarshalFromFunc(func(from *jsontext.Decoder, into *time.Time) error {
	if from.PeekKind() != jsontext.KindString {
		return errors.ErrUnsupported
	}
	token, err := from.ReadToken()
	if err != nil {
		return err
	}
	*into, err = literal.Time(token.String(), time.UTC)
	return err
}))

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
		if err := json.Unmarshal(data, &transaction, wire.Any, json.RejectUnknownMembers(true), routeTimes); err != nil {
			return usageErrorf(cmd, "the input is not a transaction: %v", explainJSONError(data, err))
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
