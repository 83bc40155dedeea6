package client

import (
	"context"
	"net/http"
	"net/url"
	"time"

	"leat/api"
)

// ConfigurationOptions controls which destructive changes a configuration may make.
type ConfigurationOptions struct {
	Prune bool // delete what earlier configurations have declared, and this one does not list; needed to change the match of a link
	Force bool // delete even if messages are lost, or a channel has a consumer or has had a message in the last hour
}

// Configuration exports the broker's current configuration, or a past one if the client was created with AsOf. Users
// are included only for administrators, and in a past one for auditors.
func (c *Client) Configuration(ctx context.Context) (api.Configuration, error) {
	return call[api.Configuration](ctx, c, request{method: http.MethodGet, path: []string{"v1", "config"}})
}

// RevisionsFilter selects entries of the configuration history. A zero field does not restrict the selection.
type RevisionsFilter struct {
	Channel string // only changes to this channel name and its links, relays, mirrors, schedules and points
	Kind    string // channel, link, relay, mirror, schedule, point, user, vhost, token or config, or several with commas
	Actor   string // a user or client
	Cursor  string // NextCursor of the previous page
	Limit   int    // page size, 1 to 1000

	Since, Until time.Time // a period, which continues into the broker's archive; Since is inclusive
}

// ConfigurationHistory returns who changed what, newest first. Only administrators and auditors get users and tokens.
func (c *Client) ConfigurationHistory(ctx context.Context, f RevisionsFilter) (api.RevisionPage, error) {
	query := url.Values{}
	setIfNotEmpty(query, "channel", f.Channel)
	setIfNotEmpty(query, "kind", f.Kind)
	setIfNotEmpty(query, "actor", f.Actor)
	setTime(query, "since", f.Since)
	setTime(query, "until", f.Until)
	setIfNotEmpty(query, "cursor", f.Cursor)
	setIfNotZero(query, "limit", int64(f.Limit))
	return call[api.RevisionPage](ctx, c, request{method: http.MethodGet, path: []string{"v1", "config", "history"}, query: query})
}

// PlanConfiguration returns what ApplyConfiguration would do.
func (c *Client) PlanConfiguration(ctx context.Context, file []byte, options ConfigurationOptions) (api.Plan, error) {
	return c.postConfigAction(ctx, "plan", file, options)
}

// ApplyConfiguration applies a configuration atomically, declaring, altering and deleting as needed. file is an
// api.Configuration in YAML or JSON. If it is nil, the last applied configuration is used.
func (c *Client) ApplyConfiguration(ctx context.Context, file []byte, options ConfigurationOptions) (api.Plan, error) {
	return c.postConfigAction(ctx, "apply", file, options)
}

func (c *Client) postConfigAction(ctx context.Context, what string, file []byte, options ConfigurationOptions) (api.Plan, error) {
	r := request{method: http.MethodPost, path: []string{"v1", "config", what}, query: url.Values{}}
	if options.Prune {
		r.query.Set("prune", "true")
	}
	if options.Force {
		r.query.Set("force", "true")
	}
	if file != nil {
		r.rawBody = file
		r.contentType = api.ContentYAML
	}
	return call[api.Plan](ctx, c, r)
}
