package trace

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"time"
	"unicode/utf8"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/queries/internal/history"
	"leat/queries/internal/record"
	"leat/queries/internal/request"
	"leat/queries/internal/stmt"
)

// Scopes of a flow. Each includes the message itself.
const (
	FlowAll         = "all"    // the ancestors, and everything that descends from them
	FlowDirect      = "direct" // the ancestors and the descendants, without other relatives
	FlowAncestors   = "ancestors"
	FlowDescendants = "descendants"
)

// FlowScopes lists the scopes.
func FlowScopes() []string { return []string{FlowAll, FlowDirect, FlowAncestors, FlowDescendants} }

// FlowFilter selects a page of a flow.
type FlowFilter struct {
	Scope  string // "" is FlowAll
	Cursor string // Next of the previous page
	Limit  int    // 1 to MaxLimit; 0 is DefaultLimit
	// Allow gets the channel of the message before anything else is read. Its error ends the query. nil allows all.
	Allow func(channel string) error
	// Visible selects the channels whose messages are returned. Messages in other channels are still traversed. nil
	// selects all.
	Visible func(channel string) bool
}

// Flow is a page of the messages that are connected to a message by causes and copies. Pages go outward: first the message, then
// its ancestors, its descendants, and the other descendants of its ancestors, each from near to far.
type Flow struct {
	Messages  []FlowMessage // sorted by ID, so causes precede their effects within the page
	Next      string        // cursor of the next page; "" on the last one
	Truncated bool          // the flow may have messages that no page includes
	Behind    string        // why the newest effects are missing: "transaction", "projection" or ""

	Missing [][2]domain.Position // the gaps of the log since the oldest message that the page shows or names
	Omitted []spec.Omission      // says so if retention may have dropped messages of the flow
}

// FlowMessage is one message in a Flow, the graph of causes and copies. The embedded Member's Depth, NextCopies and
// SideCopy are not set.
type FlowMessage struct {
	Member
	CausedBy    []domain.MessageID // set for a published message; a copy has a parent instead
	Attempts    int
	PublishedAt time.Time  // for a copy, when it was copied
	DeliveredAt *time.Time // time of the first delivery
	SettledAt   *time.Time // when it left its queue, or died
	Reason      string     // why it was dead-lettered, if it was
	Cancelled   bool       // it was purged by a cancellation

	Publisher string // the client that has published it, or made the copy
	Type      string // its header type, ce-type or amqp-type
	Preview   string // the start of its payload, if that is text
	Erased    bool

	ForeignCauses *domain.ForeignCauses // set for a published message, like CausedBy
}

// ReadFlow returns a page of the messages that are connected to a message by causes and copies.
func ReadFlow(ctx context.Context, log *history.Log, id domain.MessageID, f FlowFilter) (flow Flow, err error) {
	after, err := f.check()
	if err != nil {
		return flow, err
	}
	err = log.Read(ctx, func(v *history.View) error {
		b, err := findFlowStart(ctx, v, id, f.Allow)
		if err != nil {
			return err
		}
		w := newFlowWalk(v, f, after)
		if flow, err = w.readPage(ctx, b); err == nil && w.causesIndexLags {
			flow.Behind, err = v.CausesLagReason(ctx)
		}
		if err != nil {
			return err
		}
		oldest := id
		for _, m := range flow.Messages {
			oldest = slices.Min(append([]domain.MessageID{oldest, m.OriginID}, m.CausedBy...))
		}
		gaps, err := v.Gaps(ctx, domain.Position(oldest), math.MaxInt64)
		if err != nil {
			return err
		}
		if len(gaps) > 0 {
			flow.Missing = gaps
		}
		if f.Scope == FlowDescendants {
			oldest = id
		}
		flow.Omitted, err = v.Dropped(ctx, domain.Position(oldest), time.Time{})
		return err
	})
	return flow, stmt.Wrap(err, "read the flow of message %d", id)
}

// findFlowStart looks up the message whose flow is requested. The optional allow callback checks that the caller may access
// its channel.
func findFlowStart(ctx context.Context, v *history.View, id domain.MessageID, allow func(string) error) (*record.Creation, error) {
	b, err := v.RequireCreation(ctx, id)
	if err == nil && allow != nil {
		err = allow(b.Channel)
	}
	return b, err
}

// check applies the default limit, and returns the place after which the page begins.
func (f *FlowFilter) check() (after flowSortKey, err error) {
	if f.Scope != "" && !slices.Contains(FlowScopes(), f.Scope) {
		return after, request.InvalidField("scope", "must be all, direct, ancestors or descendants")
	}
	if f.Limit, err = request.CheckLimit(f.Limit); err != nil || f.Cursor == "" {
		return after, err
	}
	m, err := request.ParseKeysetCursor(flowCursorPrefix, f.Cursor)
	after.id = domain.MessageID(m.SortNumber)
	_, _ = fmt.Sscanf(m.SortText, "%d.%d", &after.branch, &after.generation) // the comparison below detects a parse error
	if err != nil || after.id < 1 || after.branch < 0 || after.generation < 0 || after.cursor() != f.Cursor {
		return after, request.InvalidField("cursor", "must be the nextCursor of an earlier page")
	}
	return after, nil
}

const flowCursorPrefix = "o."

// flowSortKey is the sort key of a message in a flow, from near to far. All edges into a message exist from its creation,
// so its key is stable while the flow grows, and no page repeats or skips it.
type flowSortKey struct {
	// Branch 0 holds the requested message and its ancestors, and branch 1 its descendants. Branch 2 holds the other
	// descendants of its parents, branch 3 those of its grandparents, and so on.
	branch     int
	generation int // distance in generations from the start of the message's branch of the flow
	id         domain.MessageID
}

func (p flowSortKey) sortsAfter(other flowSortKey) bool {
	return cmp.Or(cmp.Compare(p.branch, other.branch), cmp.Compare(p.generation, other.generation), cmp.Compare(p.id, other.id)) > 0
}

func (p flowSortKey) cursor() string {
	return request.KeysetCursor{SortNumber: int64(p.id), SortText: fmt.Sprintf("%d.%d", p.branch, p.generation)}.Encode(flowCursorPrefix)
}

func (r *lineageNode) toFlowMessage() FlowMessage {
	m := FlowMessage{Member: r.Member, CausedBy: r.creation.CausedBy, Attempts: r.currentState.Attempts, PublishedAt: r.creation.At}
	if i := slices.IndexFunc(r.Events, func(e record.Event) bool { return e.Kind == eventstore.MessageDelivered }); i >= 0 {
		m.DeliveredAt = &r.Events[i].At
	}
	if len(r.Events) > 0 && r.Events[0].Position == r.creation.Position {
		m.Publisher = r.Events[0].Actor
	}
	switch r.State {
	case record.Dead, record.Acked, record.Discarded, record.Purged, record.Expired, record.Redriven:
		m.SettledAt = &r.changedAt
		m.Reason = r.currentState.Reason
		m.Cancelled = r.currentState.Cancelled
	default:
	}
	return m
}

// previewBytes is the maximum length of a payload preview or message type in a flow.
const previewBytes = 120

// fillFromExcerpt fills in what the content says about a message.
func (m *FlowMessage) fillFromExcerpt(e history.Excerpt) {
	var headers map[string]json.RawMessage
	if !e.Found || json.Unmarshal(e.Headers, &headers) != nil {
		return
	}
	if _, m.Erased = headers["leat-erased"]; m.Erased {
		return
	}
	for _, name := range []string{"type", "ce-type", "amqp-type"} {
		var text string
		_ = json.Unmarshal(headers[name], &text) // values other than strings are ignored
		m.Type = cmp.Or(m.Type, preview([]byte(text)))
	}
	m.Preview = preview(e.Payload)
	if m.ParentID == 0 && headers[domain.ForeignCausesHeader] != nil {
		m.ForeignCauses = domain.ForeignCausesIn(e.Headers)
	}
}

// preview returns the start of a text, or "" for binary data.
func preview(data []byte) string {
	more := ""
	if len(data) > previewBytes {
		end := previewBytes
		for end > 0 && !utf8.RuneStart(data[end]) {
			end--
		}
		data = data[:end]
		more = "…"
	}
	if len(data) == 0 || !utf8.Valid(data) || slices.Contains(data, 0) {
		return ""
	}
	return string(data) + more
}
