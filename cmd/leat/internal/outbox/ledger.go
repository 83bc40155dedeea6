package outbox

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"strconv"
	"time"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
)

const (
	// ledgerPrefix and an outbox's name make the name of its stream. Each has its own, so that it needs no rights on the
	// others, and so that retention by count never removes its last mark.
	ledgerPrefix = "leat-outbox."
	// ledgerKey is not the outbox's name, which an erasure by key could match.
	ledgerKey = "leat-outbox"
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

	version int64
}

// ledger is the broker's side of the protocol.
type ledger struct {
	broker *client.Client
	stream string
}

// head returns the last mark, whose version is 0 if there is none.
func (l ledger) head(ctx context.Context) (last mark, declared bool, err error) {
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

func (l ledger) declare(ctx context.Context) error {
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

// append stores the rows of the pending batch together with its mark. Without rows, it voids the batch.
func (l ledger) append(ctx context.Context, p *progress, rows []row) (mark, error) {
	m := mark{Format: format, Token: p.token, Void: len(rows) == 0, Forwarded: p.last.Forwarded + int64(len(rows))}
	payload, err := json.Marshal(m)
	if err != nil {
		return m, err
	}
	parts := []api.TransactionPublish{{
		Channel: l.stream, Messages: []api.Message{{RoutingKey: ledgerKey, Payload: payload, ExpectedVersion: &p.last.version}},
	}}
	messages := make([]api.Message, len(rows))
	for i, from := 0, 0; i < len(rows); i++ {
		messages[i] = rows[i].message
		if i == len(rows)-1 || rows[i+1].channel != rows[i].channel {
			parts = append(parts, api.TransactionPublish{Channel: rows[i].channel, Messages: messages[from : i+1]})
			from = i + 1
		}
	}
	timeout := batchTimeout
	if m.Void {
		timeout = requestTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	result, err := l.broker.Transact(ctx, api.Transaction{Publish: parts})
	if err != nil {
		return m, err
	}
	if len(result.Publish) != len(parts) || len(result.Publish[0].Messages) != 1 {
		return m, errors.New("the response does not confirm the batch")
	}
	m.version = result.Publish[0].Messages[0].Version
	return m, nil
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

// blame returns the parts of a batch that may have caused an error, and the index of the message if the broker has named one,
// or else -1. The refusal lacks its row.
func blame(err error, parts []part) (suspects []part, index int, r refusal) {
	suspects, index, r.reason = parts, -1, err.Error()
	problem, ok := errors.AsType[*api.Problem](err)
	if !ok {
		return suspects, index, r
	}
	r.retryAfter = problem.RetryAfter
	if len(problem.Errors) == 0 {
		return suspects, index, r
	}
	item := problem.Errors[0]
	if found := partOfField.FindStringSubmatch(item.Field); found != nil {
		if n, _ := strconv.Atoi(found[1]); n >= 1 && n <= len(parts) { // part 0 is the mark
			suspects = parts[n-1 : n]
			r.reason = (&domain.Error{Code: item.Code, Index: -1, Field: item.Field[len(found[0]):], Message: item.Detail}).Error()
			if item.Index != nil {
				index = *item.Index
			}
		}
	}
	return suspects, index, r
}
