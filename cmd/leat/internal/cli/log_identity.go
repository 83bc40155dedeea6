package cli

import (
	"encoding/json"
	"fmt"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/eventstore/domain"
)

func logNameCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "name [name]",
		Short: "Show the ID and the name of the log, or give it a name",
		Long: "Show the ID and the name of the log, or give it a name such as production. leat status, the console and every\n" +
			"confirmation show both. The name \"\" removes it. The ID never changes, and a restore keeps both.",
		Example: "  leat log name production\n  leat log name --field id",
		RunE: c.withBroker(func(c *call) (err error) {
			var log api.LogIdentity
			if len(c.args) > 0 {
				log, err = c.broker.NameLog(c.ctx(), c.args[0])
			} else {
				log, err = c.broker.LogIdentity(c.ctx())
			}
			if err != nil {
				return err
			}
			return c.printResult(log, "%s", terminalSafe(log.String()))
		}),
	}
}

// printLogIdentity says on stderr which log a destructive command is about to change. A failed request only omits the line.
func (c *call) printLogIdentity() {
	if log, err := c.broker.LogIdentity(c.ctx()); err == nil {
		fmt.Fprintf(c.cmd.ErrOrStderr(), "Log: %s\n", terminalSafe(log.String()))
	}
}

// foreignCausesRow says that a flow began in another log, if it did.
func foreignCausesRow(t *table, id domain.MessageID, causes *domain.ForeignCauses) {
	if causes != nil {
		t.row(fmt.Sprintf("the flow began in another log: message %d was caused by %s of the log %s", id, idList(causes.MessageIDs), terminalSafe(string(causes.Log))))
	}
}

// withForeignCause returns the headers of a message with a cause in another log.
func withForeignCause(headers json.RawMessage, log domain.LogID, cause domain.MessageID) json.RawMessage {
	members := map[string]json.RawMessage{}
	_ = json.Unmarshal(headers, &members) // stored headers are an object, or absent
	members[api.ForeignCausesHeader], _ = json.Marshal(domain.ForeignCauses{Log: log, MessageIDs: []domain.MessageID{cause}}.String())
	headers, _ = api.Marshal(members)
	return headers
}
