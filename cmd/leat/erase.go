package main

import (
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/archive"
)

// eraseResult is the answer of leat erase.
type eraseResult struct {
	api.Erasure
	Archived int `json:"archived,omitempty"` // messages that only the archive still had
}

func eraseCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "erase",
		Short: "Permanently erase message payloads and headers",
		Long: "Permanently erase message payloads and headers, in all queues and streams. Messages that wait in a queue\n" +
			"are removed from it. The log keeps the events of the messages, and names the user that erased them. Routing keys stay.\n" +
			"The command counts the messages and asks first. Without a terminal it needs --yes. After an error, repeat it.",
		Example: `  leat erase --key customer-4711 --reason 'request of the customer' --dry-run
  leat erase --header customer=4711 --archive /backup/leat --yes
  leat erase --id 1234`,
	}
	request := api.EraseRequest{}
	headers := publishFlags{}
	flags := cmd.Flags()
	flags.Var((*messageIDs)(&request.MessageIDs), "id", "id of a message, or of a copy of it (repeatable, comma-separated)")
	key := flags.StringP("key", "k", "", "only messages with this routing key")
	flags.VarP(&headers.header, "header", "H", "only messages with this header, as name=value (repeatable)")
	flags.StringVar(&headers.headers, "headers", "", "only messages with these headers, as a JSON object; for values that are not strings")
	flags.StringVar(&request.Channel, "channel", "", "only messages that were published or copied to this channel (default: all channels)")
	flags.StringVar(&request.Reason, "reason", "", "why the messages are erased; the log keeps it")
	flags.BoolVar(&request.DryRun, "dry-run", false, "only count the messages")
	dir := flags.String("archive", "", "archive directory in which to erase the messages too")
	yes := flags.BoolP("yes", "y", false, "do not ask before erasing them")
	cmd.RunE = c.remote(func(c *call) error {
		request.RoutingKey = given(cmd, "key", key)
		var err error
		if request.Headers, err = headers.headersJSON(); err != nil {
			return &usageError{cmd, err}
		}
		others := request.RoutingKey != nil || request.Headers != nil
		if (request.MessageIDs == nil) != others || (request.MessageIDs != nil && request.Channel != "") {
			return wrongUsage(cmd, "select messages by --id, or by --key and --header with or without --channel")
		}
		if !*yes && !request.DryRun {
			if err := c.confirmErase(request); err != nil {
				return err
			}
		}
		return c.erase(request, *dir)
	})
	return cmd
}

// confirmErase counts the messages, and asks whether to erase them.
func (c *call) confirmErase(request api.EraseRequest) error {
	if err := c.onTerminal(); err != nil {
		return err
	}
	request.DryRun = true
	n, err := c.eraseInLog(request)
	if err != nil {
		return err
	}
	return c.confirm(fmt.Sprintf("Erase %d messages for good?", n.Messages))
}

func (c *call) erase(request api.EraseRequest, dir string) error {
	erasure, err := c.eraseInLog(request)
	if err != nil {
		return err
	}
	result := eraseResult{Erasure: erasure}
	if dir != "" {
		if result.Archived, err = c.eraseInArchive(request, dir); err != nil {
			return err
		}
	}
	return c.show(result, func(t *table) {
		if request.DryRun {
			t.row(fmt.Sprintf("%d messages would be erased", erasure.Messages))
		} else {
			t.row(fmt.Sprintf("%d messages erased, %d removed from queues", erasure.Messages, erasure.Purged))
		}
		if result.Archived > 0 {
			t.row(fmt.Sprintf("%d more were only in the archive", result.Archived))
		}
	})
}

// eraseInLog erases messages at the broker, and shows the progress.
func (c *call) eraseInLog(request api.EraseRequest) (api.Erasure, error) {
	var last api.Erasure
	progress, done := count("erasing")
	defer done()
	erasure, err := c.broker.Erase(c.ctx(), request, func(e api.Erasure) {
		progress(int(e.Messages - last.Messages))
		last = e
	})
	if err != nil && last.Messages > 0 && !request.DryRun {
		err = fmt.Errorf("%d messages erased, repeat the command for the others: %w", last.Messages, err)
	}
	return erasure, err
}

// eraseInArchive erases messages in an archive. The log names those that it has lost, too. It
// returns their number.
func (c *call) eraseInArchive(request api.EraseRequest, dir string) (only int, err error) {
	found, err := archive.Find(dir, archive.Selection{
		MessageIDs: request.MessageIDs, Channel: request.Channel, RoutingKey: request.RoutingKey, Headers: request.Headers,
	})
	if err != nil {
		return 0, err
	}
	log, err := c.broker.Log(c.ctx())
	if err != nil {
		return 0, err
	}
	found = slices.DeleteFunc(found, func(id eventstore.MessageID) bool { return eventstore.Position(id) >= log.Begin })
	if request.DryRun {
		return len(found), nil
	}
	for ids := range slices.Chunk(found, commands.MaxMessageIDs) {
		if _, err := c.eraseInLog(api.EraseRequest{MessageIDs: ids, Reason: request.Reason}); err != nil {
			return 0, err
		}
	}
	_, _, err = archive.Write(c.ctx(), archiveSource{c.broker}, dir, "", func(_, _ eventstore.Position) {})
	return len(found), err
}
