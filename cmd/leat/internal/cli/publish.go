package cli

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/literal"
)

// publishFlags are the fields of a message, and the source of its payload.
type publishFlags struct {
	routingKey      string
	routingKeyField string
	headerPairs     keyValueFlag
	headers         string
	priority        int
	delay, ttl      time.Duration
	deliverAt       timestampFlag
	expiresAt       timestampFlag
	dedupID         string
	causedBy        []string
	expectedVersion int64
	contentType     string
	file            string
	ndjson          bool
	lines           bool
	partial         bool
}

const publishHelp = `Publish a message. Its payload is the argument, the file of --file, or stdin, and
is stored byte for byte.

Without --content-type, the content type is application/json if the payload is JSON,
text/plain if it is other text, and application/octet-stream otherwise. Text that looks
like JSON but is not causes a warning.

With --lines, the input is JSON Lines: each line is the payload of a message, and flags
such as --key apply to all of them; --key-field takes each key from its payload instead.
With --ndjson, each line is a whole message with the fields of the HTTP API, for example
{"routingKey":"k","payload":{"n":1}}.

Lines are published in batches of 1000. The broker stores all messages of a batch or
none; with --partial, it stores the good ones.`

func publishCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "publish <channel> [payload|-]",
		Short: "Publish a message or a batch",
		Long:  publishHelp,
		Example: `  leat publish orders '{"order":4711}' --key customer-1
  leat publish images --file photo.jpg --content-type image/jpeg
  leat publish orders --lines --file orders.jsonl --key-field customer.id
  generate | leat publish orders --ndjson`,
	}
	f := &publishFlags{}
	flags := cmd.Flags()
	f.addContentFlags(flags)
	flags.DurationVar(&f.delay, "delay", 0, "time from now before which the message is not delivered")
	flags.Var(&f.deliverAt, "deliver-at", "time before which the message is not delivered")
	flags.Var(&f.expiresAt, "expires-at", "time at which the message expires")
	flags.StringVar(&f.dedupID, "dedup-id", "", "idempotency key: a repeated publish is deduplicated")
	flags.StringArrayVar(&f.causedBy, "caused-by", nil, "ids of the messages that caused this one, with @ and the log ID if they are in another database, or none (default: under consume --exec, its message)")
	flags.Int64Var(&f.expectedVersion, "expected-version", 0, "version that the key must have in a versioned stream; 0 for a new key")
	flags.BoolVar(&f.lines, "lines", false, "publish many messages: each line, also of --file, is a JSON payload")
	flags.StringVar(&f.routingKeyField, "key-field", "", "with --lines: the field of each payload that has its routing key, such as customer.id")
	rejectRepeatedOrEmpty(cmd, "key-field")
	flags.BoolVar(&f.ndjson, "ndjson", false, "publish many messages: each line, also of --file, is a JSON object with the fields of a message")
	flags.BoolVar(&f.partial, "partial", false, "with --lines or --ndjson: store the valid messages even if others are rejected")
	cmd.RunE = c.withBroker(func(c *call) error {
		if err := f.check(c); err != nil {
			return err
		}
		if err := c.applyCausedByFlag(f.causedBy); err != nil {
			return err
		}
		in, err := f.openInput(c)
		if err != nil {
			return err
		}
		defer in.Close()
		switch {
		case f.ndjson:
			return publishLines(c, in, f.partial, func(line []byte) ([]byte, string) { return line, "" })
		case f.lines:
			envelope, err := f.newLineEncoder()
			if err != nil {
				return &usageError{cmd, err}
			}
			return publishLines(c, in, f.partial, envelope)
		default:
			return f.publish(c, in)
		}
	})
	return cmd
}

// addContentFlags adds the flags for the message fields that do not depend on when it is published.
func (f *publishFlags) addContentFlags(flags *pflag.FlagSet) {
	flags.StringVarP(&f.routingKey, "key", "k", "", "routing key, up to 255 bytes")
	flags.VarP(&f.headerPairs, "header", "H", "header as name=value (repeatable)")
	flags.StringVar(&f.headers, "headers", "", "all headers as a JSON object")
	flags.IntVar(&f.priority, "priority", 0, "0 to 9, or to the queue's higher --max-priority; messages with a higher priority are delivered first; a FIFO queue accepts 0 only")
	flags.DurationVar(&f.ttl, "ttl", 0, "time from the publish after which the message expires; 0: never")
	flags.StringVar(&f.contentType, "content-type", "", "content type of the payload")
	flags.StringVarP(&f.file, "file", "f", "", "file with the payload")
}

// flagsExcludedByNDJSON are flags that --ndjson excludes, because the lines have these fields.
var flagsExcludedByNDJSON = []string{
	"key", "header", "headers", "priority", "delay", "deliver-at", "ttl", "expires-at", "dedup-id", "content-type", "expected-version",
}

func (f *publishFlags) check(c *call) error {
	changed := c.cmd.Flags().Changed
	if len(c.args) > 1 && (f.file != "" || f.ndjson && c.args[1] != "-") {
		return usageErrorf(c.cmd, "the payload is given twice: as an argument and with --file or --ndjson")
	}
	if len(c.args) < 2 && f.file == "" && c.inputIsTerminal() {
		return usageErrorf(c.cmd, "there is no payload: give it as an argument, with --file, or - to type it")
	}
	if f.lines && len(c.args) > 1 && c.args[1] != "-" && !json.Valid([]byte(c.args[1])) {
		if _, err := os.Stat(c.args[1]); err == nil {
			return usageErrorf(c.cmd, "the argument is the payload itself: to publish the lines of a file, give --file %s", literal.ShellWord(c.args[1]))
		}
	}
	if f.lines && f.ndjson {
		return usageErrorf(c.cmd, "give --lines for payloads or --ndjson for whole messages, not both")
	}
	if f.lines && (changed("dedup-id") || changed("expected-version")) {
		return usageErrorf(c.cmd, "--dedup-id and --expected-version are for one message: give each line its own with --ndjson")
	}
	if f.routingKeyField != "" && (!f.lines || changed("key")) {
		return usageErrorf(c.cmd, "--key-field needs --lines, and takes the place of --key")
	}
	if f.partial && !f.ndjson && !f.lines {
		return usageErrorf(c.cmd, "--partial needs --lines or --ndjson")
	}
	if f.headers != "" && len(f.headerPairs) > 0 {
		return usageErrorf(c.cmd, "give --header or --headers, not both")
	}
	for _, name := range flagsExcludedByNDJSON {
		if f.ndjson && changed(name) {
			return usageErrorf(c.cmd, "--%s does not go with --ndjson: write it into the lines", name)
		}
	}
	return nil
}

// openInput opens the source of the payload, or of the lines.
func (f *publishFlags) openInput(c *call) (io.ReadCloser, error) {
	switch {
	case f.file != "" && f.file != "-":
		file, err := os.Open(f.file)
		if err != nil {
			return nil, fmt.Errorf("read payload: %w", err)
		}
		return file, nil
	case len(c.args) > 1 && c.args[1] != "-":
		return io.NopCloser(strings.NewReader(c.args[1])), nil
	default:
		return io.NopCloser(c.cmd.InOrStdin()), nil
	}
}

func (f *publishFlags) publish(c *call, in io.Reader) error {
	payload, err := literal.ReadAll(in)
	if err != nil {
		return fmt.Errorf("read payload: %w", err)
	}
	message, err := f.message(payload)
	if err != nil {
		return &usageError{c.cmd, err}
	}
	if c.cmd.Flags().Changed("expected-version") {
		message.ExpectedVersion = &f.expectedVersion
	}
	result, err := c.broker.PublishBatch(c.ctx(), c.args[0], client.Batch{Messages: []api.Message{message}})
	if err != nil {
		return err
	}
	if err := c.show(result, func(t *table) { publishedRows(t, result) }); err != nil {
		return err
	}
	if slices.ContainsFunc(result.Messages, mayBeUnroutable) {
		c.noteUnroutable(1)
	}
	if !c.machineReadable && f.contentType == "" && isJSONLines(payload) {
		c.printNote("all lines are in this one message; --lines publishes a message for each line")
	}
	f.warnOfInvalidJSON(c, payload)
	return nil
}

// jsonLookalikePattern matches text that is probably meant as a JSON object or array, but not a log line such as "[INFO] started".
var jsonLookalikePattern = regexp.MustCompile(`(?s)^\s*'?(\{|\[.*\]'?\s*$)`)

// payloadText returns a payload as literal.Text does. One that only begins like UTF-16 is binary, and stays as it is.
func payloadText(payload []byte) []byte {
	if text, err := literal.Text(payload); err == nil {
		return text
	}
	return payload
}

func looksLikeJSON(text []byte) bool {
	return utf8.Valid(text) && jsonLookalikePattern.Match(text) && !isJSONLines(text)
}

// warnOfInvalidJSON warns if a payload is meant as JSON, but is not. Usually the shell has removed its quotes.
func (f *publishFlags) warnOfInvalidJSON(c *call, payload []byte) {
	text := payloadText(payload)
	if json.Valid(text) {
		return
	}
	guessed := f.contentType == "" && looksLikeJSON(text)
	declared := f.contentType != "" && api.IsJSON(f.contentType)
	if !guessed && !declared {
		return
	}
	c.warnOfJSONFault(text)
	if guessed {
		c.printNote("it is stored as text; " + jsonArgumentAdvice + "; for text, give --content-type text/plain")
	}
}

func (c *call) warnOfJSONFault(text []byte) {
	line, fault := literal.JSONFault(text)
	c.warn("the payload is not JSON", fmt.Sprintf("line %d: %s", line, fault))
}

func publishedRows(t *table, result api.PublishResult) {
	for _, m := range result.Messages {
		switch {
		case m.Duplicate:
			t.row(fmt.Sprintf("message %d was published before, with the same dedup id", m.MessageID))
		case m.DeadLettered:
			t.row(fmt.Sprintf("published message %d into the dead-letter queue: the circuit of its routing key is not closed", m.MessageID))
		case m.Version > 0:
			t.row(fmt.Sprintf("published message %d at offset %d, version %d", m.MessageID, *m.Offset, m.Version))
		case m.Offset != nil:
			t.row(fmt.Sprintf("published message %d at offset %d", m.MessageID, *m.Offset))
		default:
			t.row(fmt.Sprintf("published message %d", m.MessageID))
		}
		if len(m.RoutedTo) > 0 {
			t.row("copied to " + strings.Join(m.RoutedTo, ", "))
		}
		if len(m.DeadLetteredIn) > 0 {
			t.row("into the dead-letter queue of " + strings.Join(m.DeadLetteredIn, ", "))
		}
	}
}

func (f *publishFlags) message(payload []byte) (api.Message, error) {
	headers, err := f.headersJSON()
	if err != nil {
		return api.Message{}, err
	}
	contentType := f.contentType
	if text := payloadText(payload); (contentType == "" || api.IsJSON(contentType)) && json.Valid(text) {
		payload = text // the JSON without any byte order mark
	}
	if contentType == "" {
		contentType = detectContentType(payload)
	}
	m := api.Message{
		RoutingKey:  f.routingKey,
		ContentType: contentType,
		Headers:     headers,
		Priority:    f.priority,
		Delay:       api.Duration(f.delay),
		DeliverAt:   f.deliverAt.timeOrNil(),
		TTL:         api.Duration(f.ttl),
		ExpiresAt:   f.expiresAt.timeOrNil(),
		DedupID:     f.dedupID,
	}
	content := api.NewContent(payload, contentType, nil)
	m.Payload = content.Payload
	if content.PayloadBase64 != nil {
		m.PayloadBase64 = *content.PayloadBase64
	}
	return m, nil
}

func detectContentType(payload []byte) string {
	switch {
	case json.Valid(payload):
		return api.ContentJSON
	case utf8.Valid(payload) && !bytes.ContainsRune(payload, 0):
		return "text/plain; charset=utf-8"
	default:
		return "application/octet-stream"
	}
}

func (f *publishFlags) headersJSON() (json.RawMessage, error) {
	if f.headers != "" {
		if len(f.headerPairs) > 0 {
			return nil, errors.New("give --header or --headers, not both")
		}
		if !json.Valid([]byte(f.headers)) {
			return nil, errors.New(`--headers is not JSON: write an object in quotes, such as '{"a":1}'`)
		}
		return json.RawMessage(f.headers), nil
	}
	if len(f.headerPairs) == 0 {
		return nil, nil
	}
	return json.Marshal(f.headerPairs)
}

// keyValueFlag is a flag name=value that can be repeated for other names.
type keyValueFlag map[string]string

// String is "", so that --help shows no default.
func (t *keyValueFlag) String() string { return "" }

// Set adds a value.
func (t *keyValueFlag) Set(text string) error {
	name, value, ok := strings.Cut(text, "=")
	if !ok || name == "" {
		return errors.New("not of the form name=value")
	}
	if _, twice := (*t)[name]; twice {
		return fmt.Errorf("%s is given twice", name)
	}
	if *t == nil {
		*t = keyValueFlag{}
	}
	(*t)[name] = value
	return nil
}

// Type is the name of the value in --help.
func (t *keyValueFlag) Type() string { return "name=value" }
