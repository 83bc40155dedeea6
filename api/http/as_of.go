package httpapi

import (
	"context"
	"errors"
	"time"

	"leat/eventstore/domain"
	"leat/eventstore/literal"
	"leat/queries"
)

// headerAsOf carries the log position at which a point-in-time query was evaluated.
const headerAsOf = "Leat-As-Of"

// asOfParameter describes the asOf parameter of point-in-time queries.
func asOfParameter() parameter {
	return queryParameter[string]("asOf", "a position of the log, or a time (RFC 3339): look at the state of that moment. The header "+headerAsOf+
		" of the response has the position. The response takes longer, because the broker computes it from the log")
}

const asOfDescription = "With asOf, you get what this query would have returned at that moment, for the channel that had the name then. " +
	"A message that was due counts as ready. A lease that had ended is still there if the broker had not noticed its end yet. " +
	"A moment in the future is refused as position_ahead. If an open transaction may still publish before the moment, " +
	"the response waits for it. After 5 seconds it is busy, and names the session."

// resolveAsOf resolves the asOf query parameter, a log position or a time, to a moment in the log. It returns nil if the
// parameter is absent, which means now.
func (s *server) resolveAsOf(c *call) (*queries.Moment, error) {
	return c.resolveAsOfWith(s.momentInLog)
}

// resolveCatalogAsOf is like resolveAsOf for a query of the catalog, which continues into the archive.
func (s *server) resolveCatalogAsOf(c *call) (*queries.Moment, error) {
	return c.resolveAsOfWith(s.Queries.CatalogMoment)
}

// resolveKeyAsOf is like resolveAsOf, but leaves a moment as it was given if the log no longer has it. A stream keeps its
// messages for longer, and each has its position and time.
func (s *server) resolveKeyAsOf(c *call) (*queries.Moment, error) {
	m, err := s.resolveAsOf(c)
	if !errors.Is(err, &domain.Error{Code: domain.EventsGone}) {
		return m, err
	}
	asked, err := parseAsOf(c.query.text("asOf"))
	return &asked, err
}

func (s *server) momentInLog(ctx context.Context, m queries.Moment) (queries.Moment, error) {
	if m.Position > 0 {
		return s.Queries.MomentAt(ctx, m.Position)
	}
	return s.Queries.MomentOf(ctx, m.At)
}

// resolveAsOfWith calls resolve with a moment that has either the parameter's position or its time.
func (c *call) resolveAsOfWith(resolve func(context.Context, queries.Moment) (queries.Moment, error)) (*queries.Moment, error) {
	if !c.query.has("asOf") {
		return nil, nil
	}
	asked, err := parseAsOf(c.query.text("asOf"))
	if err != nil {
		return nil, err
	}
	m, err := resolve(c.ctx(), asked)
	if err != nil {
		return nil, err
	}
	c.w.Header().Set(headerAsOf, m.Position.String())
	return &m, nil
}

func parseAsOf(text string) (queries.Moment, error) {
	if p, err := literal.Int(text); err == nil && p > 0 {
		return queries.Moment{Position: domain.Position(p)}, nil
	}
	at, err := literal.Time(text, time.UTC)
	if err != nil {
		return queries.Moment{}, invalidFieldError("asOf", "is not a position of the log, so it %v%s", err, unescapedPlusHint(text))
	}
	return queries.Moment{At: at}, nil
}
