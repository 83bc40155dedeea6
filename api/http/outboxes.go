package httpapi

import (
	"net/http"
	"slices"
	"strings"
	"time"

	"leat/api"
	"leat/api/access"
	"leat/api/internal/alerts"
	"leat/eventstore"
)

// seeOutbox is the right that shows an outbox. It is needed on its stream.
const seeOutbox = access.Consume | access.Read

// authorizeOutbox returns the name of the outbox in the path, if the caller has a right on its stream.
func (s *server) authorizeOutbox(c *call, need access.Right) (string, error) {
	name := c.nameParam()
	if !eventstore.IsName(name) {
		return "", invalidFieldError("name", "must be the name of an outbox")
	}
	return name, s.authorize(c, need, eventstore.OutboxPrefix+name)
}

var getOutboxDoc = operation{
	id: "getOutbox", highTraffic: true, summary: "Get the state and the last report of an outbox",
	description: "The user needs the right read or consume on the stream leat-outbox.{name}. GET /v1/overview lists all outboxes.",
	responses:   okResponses[api.Outbox]("The outbox."),
}

func (s *server) getOutbox(c *call) error {
	name, err := s.authorizeOutbox(c, seeOutbox)
	if err != nil {
		return err
	}
	o, err := s.Log.Store.Outbox(c.ctx(), name)
	if err != nil {
		return err
	}
	s.redactOutbox(c, &o)
	return c.respond(http.StatusOK, outboxOf(&o))
}

var reportOutboxDoc = operation{
	id: "reportOutbox", highTraffic: true, summary: "Report the waiting rows of an outbox; leat outbox run does this",
	description: "The user needs the right publish on the stream leat-outbox.{name}. A report replaces the last one, and is no event of the log.",
	bodies:      jsonBody[api.OutboxReport](),
	responses:   []responseSpec{{status: http.StatusNoContent, doc: "The report is stored."}},
}

func (s *server) reportOutbox(c *call) error {
	var r api.OutboxReport
	name, err := s.authorizeOutbox(c, access.Publish)
	if err == nil {
		err = c.decodeBody(&r)
	}
	if err == nil {
		err = checkOutboxReport(&r)
	}
	if err != nil {
		return err
	}
	stored := func(r api.OutboxRow) eventstore.OutboxRow { return eventstore.OutboxRow(r) }
	err = s.Log.Store.ReportOutbox(c.ctx(), name, r.ForwardedUntil, eventstore.OutboxReport{
		Waiting: r.Waiting, OldestSeconds: float64(r.OldestSeconds), Failure: r.Failure,
		Refused: r.Refused, RefusedRows: convertRows(r.RefusedRows, stored), SetAside: r.SetAside, SetAsideRows: convertRows(r.SetAsideRows, stored),
		Forwarded: r.Forwarded, Expired: r.Expired, Duplicates: r.Duplicates, Unroutable: r.Unroutable,
	})
	if err != nil {
		return err
	}
	c.w.WriteHeader(http.StatusNoContent)
	return nil
}

// maxOutboxAge keeps the times that are computed from a report within PostgreSQL's range.
const maxOutboxAge = 100 * 365 * 24 * time.Hour

func checkOutboxReport(r *api.OutboxReport) error {
	for field, n := range map[string]int64{
		"waiting": r.Waiting, "refused": r.Refused, "setAside": r.SetAside,
		"forwarded": r.Forwarded, "expired": r.Expired, "duplicates": r.Duplicates, "unroutable": r.Unroutable,
	} {
		if n < 0 {
			return invalidFieldError(field, "must not be negative")
		}
	}
	unfit := func(text string) bool { return len(text) > api.MaxOutboxTextBytes || strings.ContainsRune(text, 0) }
	for field, rows := range map[string][]api.OutboxRow{"refusedRows": r.RefusedRows, "setAsideRows": r.SetAsideRows} {
		if len(rows) > api.MaxOutboxRows || slices.ContainsFunc(rows, func(r api.OutboxRow) bool { return unfit(r.Channel) || unfit(r.Error) }) {
			return invalidFieldError(field, "must have at most %d rows, whose texts have at most %d bytes and no NUL", api.MaxOutboxRows, api.MaxOutboxTextBytes)
		}
	}
	switch {
	case unfit(r.Failure):
		return invalidFieldError("failure", "must have at most %d bytes, without NUL", api.MaxOutboxTextBytes)
	case r.OldestSeconds < 0 || r.OldestSeconds > api.SecondsOf(maxOutboxAge):
		return invalidFieldError("oldestSeconds", "must not be negative, or more than 100 years")
	case r.ForwardedUntil != nil && r.ForwardedUntil.Unix() < 0:
		return invalidFieldError("forwardedUntil", "must not be before 1970")
	default:
		return nil
	}
}

func convertRows[From, To any](rows []From, convert func(From) To) (converted []To) {
	for _, r := range rows {
		converted = append(converted, convert(r))
	}
	return converted
}

// redactOutbox removes what a report says about channels that the caller may not see. An error may quote a message.
func (s *server) redactOutbox(c *call, o *eventstore.Outbox) {
	redacted := func(r eventstore.OutboxRow) eventstore.OutboxRow {
		if !s.hasRight(c, access.Read, r.Channel) {
			r.Error = ""
		}
		if !s.hasRight(c, access.OnChannel, r.Channel) {
			r.Channel = ""
		}
		return r
	}
	o.Report.RefusedRows = convertRows(o.Report.RefusedRows, redacted)
	o.Report.SetAsideRows = convertRows(o.Report.SetAsideRows, redacted)
	if !s.hasRight(c, access.Read, "") {
		o.Report.Failure = ""
	}
}

func (s *server) visibleOutboxes(c *call, all []eventstore.Outbox) (visible []eventstore.Outbox) {
	for _, o := range all {
		if s.hasRight(c, seeOutbox, o.Stream()) {
			s.redactOutbox(c, &o)
			visible = append(visible, o)
		}
	}
	return visible
}

func outboxOf(o *eventstore.Outbox) api.Outbox {
	wire := api.Outbox{Name: o.Name, Stream: o.Stream(), Version: o.Version, State: alerts.OutboxState(o), At: o.Now.UTC(), ReportedAt: utcOrNil(o.ReportedAt)}
	if r := &o.Report; o.ReportedAt != nil {
		row := func(r eventstore.OutboxRow) api.OutboxRow { return api.OutboxRow(r) }
		wire.Report = &api.OutboxReport{
			Waiting: r.Waiting, OldestSeconds: api.Seconds(r.OldestSeconds), Failure: r.Failure, ForwardedUntil: utcOrNil(o.ForwardedUntil),
			Refused: r.Refused, RefusedRows: convertRows(r.RefusedRows, row), SetAside: r.SetAside, SetAsideRows: convertRows(r.SetAsideRows, row),
			Forwarded: r.Forwarded, Expired: r.Expired, Duplicates: r.Duplicates, Unroutable: r.Unroutable,
		}
	}
	return wire
}
