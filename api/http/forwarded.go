package httpapi

import (
	"slices"

	"leat/api"
	"leat/api/access"
	"leat/queries"
)

// forwardedOf leaves out the channels that the caller may not read.
func (s *server) forwardedOf(c *call, f *queries.Forwarded) *api.Forwarded {
	if f == nil {
		return nil
	}
	to := slices.DeleteFunc(slices.Clone(f.To), func(channel string) bool { return !s.hasRight(c, access.Read, channel) })
	return &api.Forwarded{Outcome: f.Outcome, Reason: f.Reason, Error: f.Error, To: to}
}

// returnedOf leaves out the queues that the caller may not read.
func (s *server) returnedOf(c *call, r *queries.Returned) *api.Returned {
	if r == nil {
		return nil
	}
	returned := &api.Returned{By: r.By, At: r.At.UTC(), Moved: r.Moved}
	if s.hasRight(c, access.Read, r.From) {
		returned.From = r.From
	}
	if s.hasRight(c, access.Read, r.To) {
		returned.To = r.To
	}
	return returned
}
