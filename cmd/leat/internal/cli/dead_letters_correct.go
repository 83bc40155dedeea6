package cli

import (
	"encoding/json"
	"fmt"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/eventstore/domain"
	"leat/eventstore/literal"
)

func deadLettersCorrectCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "correct <queue> <message-id> [payload|-]",
		Short: "Replace a dead letter with a corrected message",
		Long: "Publish a corrected version of a dead letter as a new message, and remove the dead letter from its queue.\n" +
			"The log keeps both, and leat trace shows them together. What you do not give stays as it was.\n\n" +
			"  - You need the recover right on the queue, and publish on the channel that gets the correction. That channel's\n" +
			"    producers and length limit apply.\n" +
			"  - In its own queue, the correction is not copied along the queue's links again. With --to CHANNEL, it follows\n" +
			"    that channel's links.\n" +
			"  - A correction has its own originMessageId, so an inbox does not take it for a duplicate.",
		Example: `  leat dead-letters correct orders 4711 '{"order":17,"country":"DE"}'
  leat dead-letters correct orders 4711 --file order.json
  leat dead-letters correct orders 4711 --key customer-2`,
	}
	f := &publishFlags{}
	flags := cmd.Flags()
	flags.StringVarP(&f.file, "file", "f", "", "file with the new payload")
	flags.StringVar(&f.contentType, "content-type", "", "new content type (default: that of the dead letter; if that is JSON and the new payload is not, as for leat publish)")
	flags.StringVar(&f.headers, "headers", "", "JSON object that replaces all headers")
	flags.StringVarP(&f.routingKey, "key", "k", "", "new routing key")
	flags.DurationVar(&f.ttl, "ttl", 0, "time from now after which the correction expires (default: what the channel says)")
	to := flags.String("to", "", "send the correction to this channel instead of the queue")
	cmd.RunE = c.withBroker(func(c *call) error {
		id, err := domain.ParseMessageID(c.args[1])
		if err != nil {
			return &usageError{cmd, err}
		}
		req := api.CorrectRequest{ContentType: f.contentType, RoutingKey: flagIfSet(cmd, "key", &f.routingKey), To: flagIfSet(cmd, "to", to), TTL: api.Duration(f.ttl)}
		if req.Headers, err = f.headersJSON(); err != nil {
			return &usageError{cmd, err}
		}
		if req.PayloadBase64, err = correctedPayload(c, f); err != nil {
			return err
		}
		brokerChoosesType := false
		if req.ContentType == "" && req.PayloadBase64 != nil && !json.Valid(req.PayloadBase64) {
			// A non-JSON correction of a JSON dead letter needs a new content type. If the user may not read the dead
			// letter, the broker chooses the type instead, although it cannot tell text from binary data.
			dead, unread := c.broker.Message(c.ctx(), id)
			brokerChoosesType = unread != nil
			if unread == nil && api.IsJSON(dead.ContentType) {
				req.ContentType = detectContentType(req.PayloadBase64)
			}
		}
		result, err := c.broker.Correct(c.ctx(), c.args[0], id, req)
		if err != nil {
			return err
		}
		switch text := payloadText(req.PayloadBase64); {
		case req.PayloadBase64 != nil && req.ContentType != "":
			f.warnOfInvalidJSON(c, req.PayloadBase64)
		case req.ContentType != "" && api.IsJSON(req.ContentType): // the payload stays, and may not fit its new type
			if corrected, unread := c.broker.Message(c.ctx(), result.MessageID); unread == nil {
				f.warnOfInvalidJSON(c, corrected.Bytes())
			}
		case brokerChoosesType && looksLikeJSON(text):
			c.warnOfJSONFault(text)
		}
		if req.ContentType != f.contentType {
			c.printNote("the payload is not JSON, so the correction has the content type %s", req.ContentType)
		}
		return c.show(result, func(t *table) {
			t.row(fmt.Sprintf("message %d in %s replaces dead letter %d", result.MessageID, result.Channel, id))
			if result.CircuitOpen {
				t.row("The circuit of its routing key still holds back the other messages.\n" + resumeAdvice(c.args[0], "KEY"))
			}
			if result.DeadLettered {
				t.row("It became a dead letter at once, and is held until its turn, because the circuit of its routing key is not closed: see leat circuit list")
			}
		})
	})
	return cmd
}

// correctedPayload returns the payload of the argument or of --file, or nil if there is neither.
func correctedPayload(c *call, f *publishFlags) ([]byte, error) {
	switch argument := len(c.args) > 2; {
	case argument && f.file != "":
		return nil, usageErrorf(c.cmd, "the payload is given twice: as an argument and with --file")
	case argument && c.args[2] != "-":
		return []byte(c.args[2]), nil
	case !argument && f.file == "":
		return nil, nil
	}
	var payload []byte
	var err error
	if f.file == "" || f.file == "-" {
		payload, err = literal.ReadAll(c.cmd.InOrStdin())
	} else {
		payload, err = literal.ReadBytes(f.file)
	}
	if err != nil {
		return nil, fmt.Errorf("read payload: %w", err)
	}
	if len(payload) == 0 { // empty input probably means that an earlier command in the shell pipeline failed
		return nil, usageErrorf(c.cmd, "the file or standard input is empty; for an empty payload, give '' as the argument")
	}
	if text := payloadText(payload); json.Valid(text) {
		return text, nil // the JSON without any byte order mark
	}
	return payload, nil
}
