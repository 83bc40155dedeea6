package httpapi

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"leat/api"
	"leat/api/access"
	"leat/queries"
)

// headerOmitted stands in for the field omitted in a streamed response, whose lines are all events.
const headerOmitted = "Leat-Omitted"

func (c *call) setOmittedHeader(omitted []api.Omission) {
	if text, err := json.Marshal(omitted); err == nil && len(omitted) > 0 {
		c.w.Header().Set(headerOmitted, string(text))
	}
}

// omittedByRights tells a caller who lacks a right on some channels that the response leaves them out. It does not depend on
// what they hold, so it reveals nothing.
func (s *server) omittedByRights(c *call, need access.Right) []api.Omission {
	if s.hasRight(c, need, "") {
		return nil
	}
	return []api.Omission{{Reason: "rights", Detail: "Anything that your rights do not cover is left out. The role auditor sees everything."}}
}

func omittedByLimit(limit int) api.Omission {
	if limit == queries.MaxLimit {
		return api.Omission{Reason: "limit", Detail: "The list has reached the highest limit, so there may be more. The log has all events."}
	}
	return api.Omission{Reason: "limit", Parameter: "limit", Detail: fmt.Sprintf("There are more than these %d. Raise the limit.", limit)}
}

// readRanking returns the first items of a summary of the log that has no pages, and what they leave out.
func readRanking[T any](
	s *server, c *call, channel string, limit int, read func(context.Context, string, int) ([]T, error),
) ([]T, []api.Omission, error) {
	limit = cmp.Or(limit, queries.DefaultLimit)
	items, err := read(c.ctx(), channel, min(limit+1, queries.MaxLimit))
	if err != nil {
		return nil, nil, err
	}
	omitted, err := s.Queries.Pruned(c.ctx(), time.Time{}, time.Time{})
	if len(items) > limit || len(items) == queries.MaxLimit {
		items = items[:limit]
		omitted = append(omitted, omittedByLimit(limit))
	}
	return items, omitted, err
}

// omittedFromPastChannels says what a list of channels at a past moment leaves out.
func (s *server) omittedFromPastChannels(c *call, m queries.Moment) ([]api.Omission, error) {
	omitted := s.omittedByRights(c, access.OnChannel)
	streams, err := s.Queries.StreamsAsOf(c.ctx(), m)
	if slices.ContainsFunc(streams, func(name string) bool { return s.hasRight(c, access.OnChannel, name) }) {
		omitted = append(omitted, api.Omission{
			Reason: "unsupported", Detail: "Streams are left out. An export of the configuration as of that moment lists them.",
		})
	}
	return omitted, err
}
