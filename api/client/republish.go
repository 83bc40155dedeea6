package client

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"strconv"

	"leat/api"
	"leat/eventstore/domain"
)

// Republish publishes a range of a channel's past messages again. If progress is not nil, Republish calls it at the
// start and after each step with the counts so far. After an error or the end of the context, ResumeRepublish can
// continue with the republish's id. For a recall, name a queue as source and target, and set AckedBy or IDs.
func (c *Client) Republish(ctx context.Context, r api.RepublishRequest, progress func(api.Republish)) (api.Republish, error) {
	if r.IDs != nil && *r.IDs == nil { // the broker refuses null
		r.IDs = &[]domain.MessageID{}
	}
	if r.Again && r.Unmarked || r.SkipRecalled && r.RepeatRecalled || r.SkipLinks && r.FollowLinks {
		return api.Republish{}, errors.New("republish: Again excludes Unmarked, SkipRecalled excludes RepeatRecalled, and SkipLinks excludes FollowLinks")
	}
	body := struct {
		api.RepublishRequest
		Again        *bool `json:"again,omitempty"`
		SkipRecalled *bool `json:"skipRecalled,omitempty"`
		SkipLinks    *bool `json:"skipLinks,omitempty"`
	}{r, onOrOff(r.Again, r.Unmarked), onOrOff(r.SkipRecalled, r.RepeatRecalled), onOrOff(r.SkipLinks, r.FollowLinks)}
	return callWithProgress(ctx, c, request{method: http.MethodPost, path: []string{"v1", "republishes"}, body: body}, progress)
}

// onOrOff returns nil, which leaves the choice to the broker, if neither is set.
func onOrOff(on, off bool) *bool {
	if !on && !off {
		return nil
	}
	return &on
}

// ResumeRepublish continues a republish from its last step.
func (c *Client) ResumeRepublish(ctx context.Context, id domain.Position, progress func(api.Republish)) (api.Republish, error) {
	return callWithProgress(ctx, c, request{method: http.MethodPost, path: []string{"v1", "republishes", id.String(), "resume"}}, progress)
}

// Republishes returns a page of republishes, newest first. cursor is "" for the first page. limit is the page size; 0
// means 100.
func (c *Client) Republishes(ctx context.Context, cursor string, limit int) (api.RepublishPage, error) {
	v := url.Values{}
	if cursor != "" {
		v.Set("cursor", cursor)
	}
	if limit != 0 {
		v.Set("limit", strconv.Itoa(limit))
	}
	return call[api.RepublishPage](ctx, c, request{method: http.MethodGet, path: []string{"v1", "republishes"}, query: v})
}

// RepublishState returns the progress of a republish.
func (c *Client) RepublishState(ctx context.Context, id domain.Position) (api.Republish, error) {
	return call[api.Republish](ctx, c, request{method: http.MethodGet, path: []string{"v1", "republishes", id.String()}})
}
