package cli

import (
	"bytes"
	"fmt"
	"io"
	"time"

	"leat/api"
)

// foundOutput writes the messages of a search as they arrive, so that its memory does not grow with an export.
type foundOutput struct {
	printer

	streamsJSON     bool  // the output is one JSON object, which stays open until the search has ended
	selectsMessages bool  // --field names something in each message
	lines           spool // of that field; held back, because nothing in them would show that an error has cut them short
	kept            []api.StoredMessage
	text            []byte // reused for each part
	written         int    // messages
}

// messagesOpening is how the JSON of api.Found begins.
const messagesOpening = `{"messages":[`

func (c *call) foundOutput(request *api.FindRequest) (*foundOutput, error) {
	o := &foundOutput{printer: c.printer}
	if c.field == nil {
		o.streamsJSON = c.machineReadable && c.csv == nil && (request.Full || request.All)
		return o, nil
	}
	o.selectsMessages = c.field.selectsItemsOf(api.Found{})
	return o, c.field.check(api.Found{})
}

// maxPartBytes is the size of payloads after which their text is written, so that it does not double the memory of a page.
const maxPartBytes = 64 << 10

// writeStep writes or keeps the messages of a step.
func (o *foundOutput) writeStep(messages []api.StoredMessage) error {
	first, size := 0, 0
	for i := range messages {
		if size += len(messages[i].Bytes()); size < maxPartBytes {
			continue
		}
		if err := o.writePart(messages[first : i+1]); err != nil {
			return err
		}
		first, size = i+1, 0
	}
	return o.writePart(messages[first:])
}

func (o *foundOutput) writePart(messages []api.StoredMessage) (err error) {
	switch {
	case o.csv != nil:
		return o.show(messages, nil)
	case o.selectsMessages:
		if o.text, err = o.field.append(o.text[:0], api.Found{Messages: messages}); err != nil {
			return err
		}
		return o.lines.write(o.text)
	case o.field != nil:
		return nil
	case o.machineReadable && !o.streamsJSON: // one page of excerpts
		o.kept = append(o.kept, messages...)
		return nil
	}
	o.text = o.text[:0]
	for i := range messages {
		if err := o.appendMessage(&messages[i]); err != nil {
			return err
		}
	}
	return o.write(o.text)
}

func (o *foundOutput) appendMessage(m *api.StoredMessage) (err error) {
	o.written++
	switch {
	case !o.streamsJSON:
		o.text = append(o.text, foundMessageText(*m)...)
	case o.written == 1:
		o.text, err = api.Append(append(o.text, messagesOpening...), m)
	default:
		o.text, err = api.Append(append(o.text, ','), m)
	}
	return err
}

func (o *foundOutput) write(text []byte) error {
	if len(text) == 0 {
		return nil
	}
	if _, err := o.out.Write(text); err != nil {
		return fmt.Errorf("write output: %w", err)
	}
	return nil
}

// end writes what follows the messages, given how the search has ended.
func (o *foundOutput) end(found api.Found) error {
	if o.streamsJSON && o.written > 0 {
		whole, err := api.Marshal(found)
		if err != nil {
			return err
		}
		if err := o.write(append(bytes.TrimPrefix(whole, []byte(messagesOpening)), '\n')); err != nil {
			return err
		}
		o.noteCuts(found)
		o.reportIncomplete(append(cutsOf(found), omissionsOf(found)...)...)
		return nil
	}
	if _, err := io.Copy(o.out, o.lines.reader()); err != nil {
		return fmt.Errorf("write output: %w", err)
	}
	found.Messages = o.kept
	return o.show(found, func(t *table) {
		t.row(searchedRangeText(found))
		missingRows(t, found.Missing, "their messages cannot be found")
	})
}

// howToGoOn says how to continue a search that has ended early, given its last step. It returns nil unless the output has all
// messages up to there.
func (o *foundOutput) howToGoOn(last *api.Found) []string {
	if last.Searched == 0 || o.kept != nil || !o.lines.empty() {
		return nil
	}
	lines := []string{searchedRangeText(*last)}
	if last.Since != nil { // a duration would move with the clock
		lines = append(lines, "to keep the period, give --since "+last.Since.UTC().Format(time.RFC3339Nano)+" instead")
	}
	if o.streamsJSON && o.written > 0 {
		lines = append(lines, "the JSON is unfinished: add ]} to read its "+pluralize(o.written, "message"))
	}
	return lines
}
