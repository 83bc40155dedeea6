package httpapi

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"leat/api/internal/tokentext"
	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
)

var (
	// unauditedParameters change from page to page, or do not select anything.
	unauditedParameters = []string{"cursor", "ticket", "log", "epoch", "snapshot", "basis"}
	// impersonalParameters are recorded with their values. Others may name a person, and an erasure would not find them.
	impersonalParameters = []string{
		"channel", "channels", "kind", "state", "ended", "messageId", "from", "to", "since", "until", "diedAfter", "diedBefore", "asOf", "limit", "order",
	}
)

// auditRead records a read of audited channels in the log. It does nothing on a server that has only an archive, and so
// no log.
func (s *server) auditRead(c *call, id domain.MessageID, channels ...string) error {
	if s.Commands == nil || c.readsOnlyAccessEvents() {
		return nil
	}
	read := commands.Read{Actor: c.actor, Request: c.op.id, Message: id, Channels: channels, Filter: map[string]string{}}
	selection := c.selection()
	for name, value := range selection {
		if value != "true" && value != "false" && (!slices.Contains(impersonalParameters, name) || !eventstore.IsLabel(value)) {
			value = "*"
		}
		read.Filter[name] = tokentext.Redact(value)
	}
	if from, err := strconv.ParseInt(selection["from"], 10, 64); err == nil {
		read.From = from
		delete(selection, "from")
	}
	if offset := c.query.text("offset"); offset != "" && offset != "-1" { // Durable Streams: anywhere after the beginning
		read.From = 1
	}
	read.Selection = fmt.Sprintf("%q %q %q", c.r.URL.Path, c.r.Header.Get("Accept"), selection)
	return s.Commands.AuditRead(c.ctx(), read)
}

// readsOnlyAccessEvents reports whether a request selects only events about users, which say nothing about messages.
func (c *call) readsOnlyAccessEvents() bool {
	kinds := parseEventKinds(&queryValues{raw: c.query.raw})
	return c.op.id == listEventsDoc.id && len(kinds) > 0 && !slices.ContainsFunc(kinds, func(kind domain.Kind) bool {
		noun, _, _ := strings.Cut(string(kind), ".")
		return noun != "user" && noun != "token" && noun != "access"
	})
}

// selection returns the query parameters and the fields of the body that decide what a request reads.
func (c *call) selection() map[string]string {
	selection := map[string]string{}
	for _, p := range c.op.query {
		if c.query.has(p.name) {
			selection[p.name] = strings.Join(c.query.raw[p.name], ",")
		}
	}
	var fields map[string]json.RawMessage
	body, _ := json.Marshal(c.decodedBody) // neither call can fail: the body was decoded from a JSON object
	_ = json.Unmarshal(body, &fields)
	for name, value := range fields {
		selection[name] = strings.Trim(string(value), `"`)
	}
	for _, name := range unauditedParameters {
		delete(selection, name)
	}
	return selection
}
