package client

import (
	"cmp"
	"context"
	"net/http"
	"net/url"
	"slices"
	"time"

	"leat/api"
	"leat/eventstore/domain"
)

// flowPollTimeout is the long-poll timeout of WaitForFlow, chosen to stay below the timeouts of proxies.
const flowPollTimeout = 20 * time.Second

// FlowError says that a flow (a message and all that it has caused) has failed, is too large to judge, or did not finish in time.
// Only the last matches context.DeadlineExceeded.
type FlowError struct {
	Flow api.Flow // Flow.Unfinished lists the failed or pending messages, with their errors
}

// Error names the message that has failed or is pending.
func (e *FlowError) Error() string {
	verdict := "is not known to be finished"
	switch {
	case e.Flow.Outcome == api.FlowPending:
		verdict = "did not finish in time"
	case slices.ContainsFunc(e.Flow.Unfinished, func(step api.FlowStep) bool { return step.Status == api.FlowFailed }):
		verdict = "has failed"
	}
	return "the flow of message " + e.Flow.MessageID.String() + " " + verdict + ". " + e.Flow.Summary
}

// Is reports whether the target is context.DeadlineExceeded, and the wait has timed out.
func (e *FlowError) Is(target error) bool {
	return target == context.DeadlineExceeded && e.Flow.Outcome == api.FlowPending
}

// WaitForFlow waits until everything that a message has set off is finished: no descendant is ready, in flight or in backoff,
// and the replication points of their streams have passed them. It does not wait for messages that are delayed on purpose.
//
// It returns the message and its descendants, in the order of their ids. After a dead letter (also one that has moved to an
// error queue), a stopped point, a parked message or the timeout, it returns them with a *FlowError. A timeout of 0 is 30 s.
func (c *Client) WaitForFlow(ctx context.Context, id domain.MessageID, timeout time.Duration) (flow api.Flow, err error) {
	return c.WaitForFlowWith(ctx, id, FlowWaitConfig{Timeout: timeout})
}

// FlowWaitConfig configures WaitForFlowWith. The zero value is valid.
type FlowWaitConfig struct {
	Timeout      time.Duration // default: 30 s
	IgnorePoints bool          // a message in a stream is finished at once, whatever the replication points do
}

// WaitForFlowWith is WaitForFlow with options.
func (c *Client) WaitForFlowWith(ctx context.Context, id domain.MessageID, config FlowWaitConfig) (flow api.Flow, err error) {
	deadline := time.Now().Add(cmp.Or(config.Timeout, 30*time.Second))
	for {
		wait := min(max(time.Until(deadline), time.Millisecond), flowPollTimeout).Round(time.Millisecond)
		query := url.Values{"scope": {"descendants"}, "limit": {"1000"}, "wait": {wait.String()}}
		if config.IgnorePoints {
			query.Set("ignorePoints", "true")
		}
		flow, err = call[api.Flow](ctx, c, request{method: http.MethodGet, path: []string{"v1", "messages", id.String(), "flow"}, query: query})
		if err != nil {
			return flow, err
		}
		if flow.Outcome != api.FlowPending || !time.Now().Before(deadline) {
			break
		}
	}
	for flow.NextCursor != "" {
		page, err := c.Flow(ctx, id, FlowFilter{Scope: "descendants", Cursor: flow.NextCursor, Limit: 1000})
		if err != nil {
			return flow, err
		}
		flow.Messages = append(flow.Messages, page.Messages...)
		flow.NextCursor = page.NextCursor
		flow.Truncated = flow.Truncated || page.Truncated
		flow.Behind = cmp.Or(flow.Behind, page.Behind)
	}
	slices.SortFunc(flow.Messages, func(a, b api.FlowMessage) int { return cmp.Compare(a.MessageID, b.MessageID) })
	if flow.Outcome != api.FlowFinished {
		return flow, &FlowError{flow}
	}
	return flow, nil
}
