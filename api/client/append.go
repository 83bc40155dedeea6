package client

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"time"

	"leat/api"
	"leat/eventstore/domain"
	"leat/eventstore/supervise"
)

// Append stores messages under a key, all or none, if the key is at the expected version, which is 0 for a new key.
// Otherwise the error is an *api.Problem with the code version_conflict. Without messages, it only checks the version.
// Set the first message's ExpectedBasis to the Basis of your load, so that an erasure or a restore since is a conflict too.
//
// Messages without a DedupID get one, and if the response is lost, Append repeats the request for up to a minute.
// Only after an *UnansweredError is it unknown whether the messages were stored.
func (c *Client) Append(ctx context.Context, stream, key string, expected int64, messages ...api.Message) (api.PublishResult, error) {
	return c.AppendIf(ctx, stream, key, expected, nil, messages...)
}

// AppendIf appends messages to a routing key of a stream, only if that key is at the expected version and every key in
// the others map is at its given version. Use it when the messages depend on the state of several keys. It retries in
// the same way as Append.
func (c *Client) AppendIf(ctx context.Context, stream, key string, expected int64, others map[string]int64, messages ...api.Message,
) (api.PublishResult, error) {
	if err := validateMessageJSON(messages...); err != nil {
		return api.PublishResult{}, err
	}
	body := api.PublishRequest{Messages: append([]api.Message{}, c.withCauses(ctx, messages)...), ExpectedVersions: others}
	id := newDedupID()
	for i := range body.Messages {
		m := &body.Messages[i]
		m.RoutingKey = key
		m.ExpectedVersion = new(expected + int64(i))
		if m.DedupID == "" {
			m.DedupID = id + "/" + strconv.Itoa(i)
		}
	}
	if len(messages) == 0 {
		body.ExpectedVersions = map[string]int64{}
		maps.Copy(body.ExpectedVersions, others)
		body.ExpectedVersions[key] = expected
	}
	data, err := api.Marshal(body)
	if err != nil {
		return api.PublishResult{}, fmt.Errorf("append to %s: %w", stream, err)
	}
	began := time.Now()
	result, lost, err := retryUnknownOutcome(ctx, func() (api.PublishResult, error) {
		return c.publishWithRetries(ctx, request{rawBody: data, contentType: api.ContentJSON}, stream, callUnlessStalled)
	})
	switch {
	case err == nil || lost == nil || len(messages) == 0 || hasErrorCode(err, domain.DedupConflict):
		return result, err
	case !hasErrorCode(err, domain.VersionConflict):
		return result, &UnansweredError{err}
	}
	// If the stream's dedup window has passed, the version conflict may come from our own earlier attempt, whose
	// response was lost. In that case, report the outcome as unknown.
	ch, _, failed := retryUnknownOutcome(ctx, func() (api.Channel, error) { return c.Channel(ctx, stream) })
	if failed != nil || ch.Policy == nil || time.Since(began) >= time.Duration(ch.Policy.DedupWindow) {
		return result, &UnansweredError{lost}
	}
	return result, err
}

const appendRetryTimeout = time.Minute

// retryUnknownOutcome makes an idempotent call. If the outcome is unknown, it retries until the call succeeds or fails
// permanently. lost is the error that left the outcome unknown.
func retryUnknownOutcome[T any](ctx context.Context, call func() (T, error)) (result T, lost, err error) {
	if err := ctx.Err(); err != nil {
		return result, nil, err
	}
	for wait, began := (backoff{}), time.Now(); ; supervise.Sleep(ctx, wait.next()) {
		if result, err = call(); err == nil {
			return result, lost, nil
		}
		outcome := classifyPublishError(err)
		if outcome.maybeStored && lost == nil && !isFileOrCertError(err) {
			lost = err
		}
		if lost == nil || !outcome.temporary || ctx.Err() != nil || time.Since(began) > appendRetryTimeout {
			return result, lost, err
		}
	}
}

// isFileOrCertError reports whether a request was never sent because the client's options, token file or CAs are wrong.
func isFileOrCertError(err error) bool {
	return errors.As(err, new(*fs.PathError)) || errors.As(err, new(*tls.CertificateVerificationError))
}

// ErrHistoryTrimmed reports that retention or an erasure has removed messages on which an update would depend.
var ErrHistoryTrimmed = errors.New("retention or an erasure has removed a part of the key's history")

// UpdateConfig configures UpdateWith. The zero value is valid.
type UpdateConfig struct {
	// Snapshot, if set, lets the update load only the messages after the snapshot's version. See LoadAfter. Each call of
	// the callback gets a copy of its State, so a State that holds a reference needs WithClone.
	Snapshot *Snapshot
	// AllowErased lets the update proceed even if some of the key's events were erased. It still fails if retention has removed
	// events that no snapshot covers.
	AllowErased bool
	// AllowTrimmed lets the update proceed on whatever retention and erasures have left of the key's history.
	AllowTrimmed bool
	// DedupID is an idempotency key for the whole update, and replaces the dedup IDs of its messages. Repeating the
	// update returns the first result, marked as Duplicate, without running the callback again. That holds for as long
	// as the stream keeps the events.
	DedupID string

	clone func(any) any
}

// WithClone returns the config with a function that copies the State of its Snapshot. The copy must share nothing that the
// callback changes. Only a State that holds no reference needs none; see EntityCacheConfig.Clone.
func (c UpdateConfig) WithClone(clone func(state any) any) UpdateConfig {
	c.clone = clone
	return c
}

// checkClone refuses a snapshot whose state the config cannot copy.
func (c UpdateConfig) checkClone() error {
	if c.Snapshot == nil || c.Snapshot.State == nil || c.clone != nil || !holdsReference(reflect.TypeOf(c.Snapshot.State)) {
		return nil
	}
	return fmt.Errorf("update: the snapshot's state holds a reference, so pass config.WithClone(func(state any) any "+
		"{ /* return a copy of state.(%T) */ }). %s", c.Snapshot.State, cloneAdvice)
}

func (c UpdateConfig) allowsErased() bool { return c.AllowErased || c.AllowTrimmed }

// checkComplete refuses a history that lacks events, unless the config allows that.
func (c UpdateConfig) checkComplete(history KeyHistory) error {
	switch {
	case history.isTrimmed() && !c.AllowTrimmed:
		return ErrHistoryTrimmed
	case history.PartlyErased && !c.allowsErased():
		return fmt.Errorf("%w. Some events were erased: if the decision does not need them, set UpdateConfig.AllowErased", ErrHistoryTrimmed)
	}
	return nil
}

// isolate returns a history with a copy of its snapshot, so that a decision cannot change the application's.
func (c UpdateConfig) isolate(history KeyHistory) KeyHistory {
	if history.Snapshot != nil {
		history.Snapshot = new(*history.Snapshot)
		if c.clone != nil && history.Snapshot.State != nil {
			history.Snapshot.State = c.clone(history.Snapshot.State)
		}
	}
	return history
}

// appendDecision appends the messages of an update, with the version and the basis that they rest on.
func (c *Client) appendDecision(ctx context.Context, stream, key string, version int64, basis string, config UpdateConfig, messages []api.Message,
) (api.PublishResult, error) {
	messages = slices.Clone(messages)
	messages[0].ExpectedBasis = basis
	for i := 0; config.DedupID != "" && i < len(messages); i++ {
		messages[i].DedupID = config.DedupID + "/" + strconv.Itoa(i)
	}
	return c.Append(ctx, stream, key, version, messages...)
}

// isOutdated reports whether an append has failed because the key's history has changed since it had a version. Any other
// conflict means that some, but not all, of the messages were duplicates, and it would repeat forever.
func isOutdated(err error, version int64) bool {
	p, ok := errors.AsType[*api.Problem](err)
	return ok && p.Current != nil && (p.Current.Version != version || len(p.Errors) > 0 && p.Errors[0].Field == "expectedBasis")
}

// Update loads a routing key's history, passes it to the decide callback, and appends the messages that the callback
// returns. It starts over if another append, an erasure or a restore has changed the key meanwhile, until the context
// ends, so the callback must have no side effects. If the callback returns no messages, the result is empty.
//
// The updates of one key in one Client take turns, so that they do not conflict with each other.
//
// Update fails with ErrHistoryTrimmed rather than pass on an incomplete history. Calling it again is safe after any
// error except an *UnansweredError.
func (c *Client) Update(ctx context.Context, stream, key string, decide func(api.KeyPage) ([]api.Message, error)) (api.PublishResult, error) {
	return c.UpdateWith(ctx, stream, key, UpdateConfig{}, func(h KeyHistory) ([]api.Message, error) { return decide(h.KeyPage) })
}

// UpdateWith is Update with options.
func (c *Client) UpdateWith(ctx context.Context, stream, key string, config UpdateConfig, decide func(KeyHistory) ([]api.Message, error),
) (api.PublishResult, error) {
	if err := config.checkClone(); err != nil {
		return api.PublishResult{}, err
	}
	turn := c.turns.of(entityName{stream, key})
	defer turn.leave()
	load := turn.before(ctx, func(ctx context.Context) (KeyHistory, error) {
		return c.loadKeyAfterSnapshot(ctx, stream, key, config.Snapshot, config.DedupID)
	})
	return c.loadAndAppend(ctx, stream, key, config, load, func(h KeyHistory) ([]api.Message, error) { return decide(config.isolate(h)) })
}

// loadAndAppend loads, decides and appends, until the append meets no conflict.
func (c *Client) loadAndAppend(
	ctx context.Context, stream, key string, config UpdateConfig, load func() (KeyHistory, error), decide func(KeyHistory) ([]api.Message, error),
) (api.PublishResult, error) {
	retries := supervise.Backoff{Min: 2 * time.Millisecond, Max: 200 * time.Millisecond}
	var conflict error
	for pause := time.Duration(0); ; {
		history, _, err := retryUnknownOutcome(ctx, load)
		if err != nil {
			return api.PublishResult{}, err
		}
		if n := len(history.Appended); n > 0 {
			return api.PublishResult{Messages: history.Appended, Position: domain.Position(history.Appended[n-1].MessageID)}, nil
		}
		if conflict != nil {
			return api.PublishResult{}, conflict
		}
		if err := config.checkComplete(history); err != nil {
			return api.PublishResult{}, fmt.Errorf("update %q in %s: %w", key, stream, err)
		}
		messages, err := decide(history)
		if err != nil || len(messages) == 0 {
			return api.PublishResult{}, err
		}
		result, err := c.appendDecision(ctx, stream, key, history.Version, history.Basis, config, messages)
		if config.DedupID != "" && hasErrorCode(err, domain.DedupConflict) {
			conflict = err // a concurrent call may have stored this command, so look it up once more
			continue
		}
		if !isOutdated(err, history.Version) {
			return result, err
		}
		pause = retries.Next(pause)
		supervise.Sleep(ctx, pause)
	}
}
