package outbox

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"leat/api"
	"leat/api/client"
	"leat/eventstore"
	"leat/eventstore/domain"
)

const (
	// ledgerPrefix and an outbox's name make the name of its stream. Each has its own, so that it needs no rights on the
	// others, and so that retention by count never removes its last mark.
	ledgerPrefix = eventstore.OutboxPrefix
	// ledgerKey is not the outbox's name, which an erasure by key could match.
	ledgerKey = eventstore.OutboxKey
	// keptMarks is the stream's retention. Only the last mark is ever read.
	keptMarks = 100

	batchTimeout   = time.Minute // exceeds the 30 s for which the broker waits for a locked key
	requestTimeout = 15 * time.Second
)

// mark is the ledger's message about one batch.
type mark struct {
	Format    int    `json:"format"`
	Token     string `json:"token"`          // "" if retention or an erasure has removed the message
	Void      bool   `json:"void,omitempty"` // the batch was not stored, and never will be
	Forwarded int64  `json:"forwarded"`      // messages that were stored so far
	// Conflicts has the rows of a void batch whose dedup IDs were used for other content. Whoever settles the batch sets them aside.
	Conflicts []int64 `json:"conflicts,omitempty"`

	version int64
}

// ledger is the broker's side of the protocol.
type ledger struct {
	broker *client.Client
	stream string
	// plainUntil is how long requests go without calls, because a broker has not known that field.
	plainUntil time.Time
}

// head returns the last mark, whose version is 0 if there is none.
func (l *ledger) head(ctx context.Context) (last mark, declared bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	page, err := l.broker.ReadKey(ctx, l.stream, ledgerKey, client.KeyFilter{Backwards: true, Limit: 1})
	if hasCode(err, domain.ChannelNotFound) {
		return mark{}, false, nil
	} else if err != nil {
		return mark{}, false, fmt.Errorf("read the stream %s: %w", l.stream, err)
	}
	if len(page.Messages) == 1 && page.Messages[0].Version == page.Version {
		_ = json.Unmarshal(page.Messages[0].Bytes(), &last) // a message that is no mark tells as little as a missing one
	}
	last.version = page.Version
	return last, true, nil
}

func (l *ledger) declare(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	spec := api.ChannelSpec{Kind: "stream"}
	spec.Policy.Versioned = new(true)
	spec.Policy.Retention.Messages = new(int64(keptMarks))
	if _, err := l.broker.DeclareChannel(ctx, l.stream, spec); err != nil {
		return fmt.Errorf("declare the stream %s: %w", l.stream, err)
	}
	return nil
}

// store stores the rows of the pending batch together with its mark. It returns the broker's response for each row.
func (l *ledger) store(ctx context.Context, p *progress, rows []row) (mark, []api.Published, error) {
	ctx, cancel := context.WithTimeout(ctx, batchTimeout)
	defer cancel()
	m := mark{Format: format, Token: p.token, Forwarded: p.last.Forwarded + int64(len(rows))}
	withCalls, mayShorten := time.Now().After(l.plainUntil), true
	for {
		results, err := l.append(ctx, p, &m, api.Transaction{Publish: publishesOf(rows, withCalls), Disjoint: isRegrouped(p.parts)})
		switch {
		case withCalls && refusesField(err, "calls") && hasCode(err, domain.UnknownField):
			withCalls, l.plainUntil = false, time.Now().Add(time.Second)
		case mayShorten && refusesField(err, "expiresAt") && expireRelatively(rows):
			mayShorten = false
		default:
			return m, results, err
		}
	}
}

// void ends the pending batch without its rows.
func (l *ledger) void(ctx context.Context, p *progress, conflicts []int64) (mark, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	m := mark{Format: format, Token: p.token, Void: true, Forwarded: p.last.Forwarded, Conflicts: conflicts}
	_, err := l.append(ctx, p, &m, api.Transaction{})
	return m, err
}

// append runs a transaction with a mark as its first part, and notes the mark's version.
func (l *ledger) append(ctx context.Context, p *progress, m *mark, t api.Transaction) (results []api.Published, err error) {
	payload, err := json.Marshal(m)
	if err != nil {
		return nil, err
	}
	t.Publish = slices.Insert(t.Publish, 0, api.TransactionPublish{
		Channel: l.stream, Messages: []api.Message{{RoutingKey: ledgerKey, Payload: payload, ExpectedVersion: &p.last.version}},
	})
	result, err := l.broker.Transact(ctx, t)
	if err != nil {
		return nil, err
	}
	if !slices.EqualFunc(t.Publish, result.Publish, func(a api.TransactionPublish, b api.PublishResult) bool { return len(a.Messages) == len(b.Messages) }) {
		return nil, errors.New("the response does not confirm the batch")
	}
	m.version = result.Publish[0].Messages[0].Version
	for _, published := range result.Publish[1:] {
		results = append(results, published.Messages...)
	}
	return results, nil
}

// publishesOf returns a part for each run of rows with the same channel.
func publishesOf(rows []row, withCalls bool) (parts []api.TransactionPublish) {
	messages, calls := make([]api.Message, len(rows)), make([]api.OutboxCall, len(rows))
	for i, from := 0, 0; i < len(rows); i++ {
		messages[i], calls[i] = rows[i].message, rows[i].call
		if i == len(rows)-1 || rows[i+1].channel != rows[i].channel {
			part := api.TransactionPublish{Channel: rows[i].channel, Messages: messages[from : i+1]}
			if withCalls {
				part.Calls = calls[from : i+1]
			}
			parts, from = append(parts, part), i+1
		}
	}
	return parts
}

// expireRelatively gives the rows that may expire on their way the time that they have left, instead of the time when they expire,
// and reports whether there are any. In a backlog that is older than its TTL, the first row is always such a one, and the broker would
// refuse each batch.
func expireRelatively(rows []row) (changed bool) {
	for i := range rows {
		m, left := &rows[i].message, time.Until(rows[i].deadline)
		if m.ExpiresAt == nil || left > batchTimeout {
			continue
		}
		if m.DeliverAt != nil {
			m.Delay = api.Duration(max(left-m.ExpiresAt.Sub(*m.DeliverAt), 0).Truncate(time.Millisecond))
		}
		m.TTL = api.Duration(max(left, time.Millisecond).Truncate(time.Millisecond))
		m.DeliverAt, m.ExpiresAt, changed = nil, nil, true
	}
	return changed
}

// refusesField reports whether the broker has refused a request because of a field with this name, at any level.
func refusesField(err error, name string) bool {
	problem, ok := errors.AsType[*api.Problem](err)
	return ok && len(problem.Errors) > 0 && strings.HasSuffix("."+problem.Errors[0].Field, "."+name)
}

func hasCode(err error, code domain.Code) bool {
	problem, ok := errors.AsType[*api.Problem](err)
	return ok && problem.Code == code
}

// mayBeTheRows reports whether a batch may have failed because of its rows, and not because of the broker or the ledger. If a
// void succeeds next, it has.
func mayBeTheRows(err error) bool {
	problem, ok := errors.AsType[*api.Problem](err)
	if !ok {
		return errors.Is(err, context.DeadlineExceeded) // the batch may be too large for the link
	}
	return problem.Code == domain.Busy || problem.Code == domain.Internal ||
		problem.Status < http.StatusInternalServerError && problem.Status != http.StatusUnauthorized && problem.Code != domain.VersionConflict
}

// partOfField matches the field of an error that names a part of the transaction.
var partOfField = regexp.MustCompile(`^publish\[(\d+)\]\.?`)

// blame returns why a batch was refused. The refusal's row is the first one that may be the cause, or has the ID 0 if the broker has
// named no part. conflicts are the rows whose dedup IDs were used for other content.
func blame(err error, parts []part) (r refusal, conflicts []int64) {
	r.reason = err.Error()
	problem, ok := errors.AsType[*api.Problem](err)
	if !ok {
		return r, nil
	}
	r.retryAfter = problem.RetryAfter
	for _, item := range problem.Errors {
		found := partOfField.FindStringSubmatch(item.Field)
		if found == nil {
			continue
		}
		n, _ := strconv.Atoi(found[1])
		if n < 1 || n > len(parts) { // part 0 is the mark
			continue
		}
		p := parts[n-1]
		key := rowKey{p.Channel, p.IDs[0]}
		if item.Index != nil && *item.Index >= 0 && *item.Index < len(p.IDs) {
			key.id = p.IDs[*item.Index]
			if item.Code == domain.DedupConflict {
				conflicts = append(conflicts, key.id)
			}
		}
		if r.id == 0 {
			r.rowKey = key
			r.reason = (&domain.Error{Code: item.Code, Index: -1, Field: item.Field[len(found[0]):], Message: item.Detail}).Error()
		}
	}
	return r, conflicts
}
