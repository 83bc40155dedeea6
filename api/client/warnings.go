package client

import (
	"log/slog"

	"leat/api"
)

// OnWarning returns a client that passes the broker's warnings about cancellations, purges and recoveries to report,
// instead of logging them with slog.Default(). Such a call has succeeded, but probably does not do what was meant: for example,
// a recovered message overtakes others of its key. Concurrent calls may run report concurrently.
func (c *Client) OnWarning(report func(channel, warning string)) *Client {
	other := *c
	other.onWarning = report
	return &other
}

// reportWarnings reports the warnings in the response to r.
func (c *Client) reportWarnings(r request, reply any) {
	const channelSegment = 2 // as in /v1/queues/{name}
	switch reply := reply.(type) {
	case *api.CancelResult:
		c.warn(r.path[channelSegment], reply.Warning)
	case *api.PurgeResult:
		c.warn(r.path[channelSegment], reply.Warning)
	case *api.TransactionResult:
		t, _ := r.body.(api.Transaction)
		for i := range min(len(t.Cancel), len(reply.Cancel)) {
			c.warn(t.Cancel[i].Queue, reply.Cancel[i].Warning)
		}
	}
}

func (c *Client) warn(channel, warning string) {
	switch {
	case warning == "":
	case c.onWarning == nil:
		slog.Warn(warning, "channel", channel)
	default:
		c.onWarning(channel, warning)
	}
}
