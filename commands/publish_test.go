package commands_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// G8: bad input gets a code, a field and an index. Nothing is stored.
func TestG8BadMessages(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.declare("f", spec.FIFO, commands.PolicyPatch{})
	cases := map[string]struct {
		message commands.Message
		code    domain.Code
		field   string
	}{
		"payload":         {commands.Message{Payload: make([]byte, 1<<20+1)}, domain.PayloadTooLarge, "payload"},
		"long key":        {commands.Message{RoutingKey: strings.Repeat("🔑", 64)}, domain.KeyTooLong, "routingKey"},
		"NUL in key":      {commands.Message{RoutingKey: "a\x00b"}, domain.InvalidField, "routingKey"},
		"key not UTF-8":   {commands.Message{RoutingKey: "a\xff"}, domain.InvalidField, "routingKey"},
		"headers":         {commands.Message{Headers: []byte(`[]`)}, domain.InvalidField, "headers"},
		"large headers":   {commands.Message{Headers: []byte(`{"a":"` + strings.Repeat("x", 32<<10) + `"}`)}, domain.HeadersTooLarge, "headers"},
		"content type":    {commands.Message{ContentType: "a\x00"}, domain.InvalidField, "contentType"},
		"priority -1":     {commands.Message{Priority: -1}, domain.InvalidField, "priority"},
		"priority 10":     {commands.Message{Priority: 10}, domain.InvalidField, "priority"},
		"priority 2^31":   {commands.Message{Priority: 1 << 31}, domain.InvalidField, "priority"},
		"negative delay":  {commands.Message{Delay: -1}, domain.InvalidField, "delay"},
		"long delay":      {commands.Message{Delay: 100_000 * time.Hour}, domain.InvalidField, "delay"},
		"both delays":     {commands.Message{Delay: 1, DeliverAt: time.Now()}, domain.InvalidField, "deliverAt"},
		"1970":            {commands.Message{DeliverAt: time.Unix(0, 0)}, domain.InvalidField, "deliverAt"},
		"9999":            {commands.Message{DeliverAt: time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC)}, domain.InvalidField, "deliverAt"},
		"negative ttl":    {commands.Message{TTL: -1}, domain.InvalidField, "ttl"},
		"expired":         {commands.Message{ExpiresAt: time.Now().Add(-time.Second)}, domain.InvalidField, "expiresAt"},
		"expires in 9999": {commands.Message{ExpiresAt: time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC)}, domain.InvalidField, "expiresAt"},
		"both ends":       {commands.Message{TTL: 1, ExpiresAt: time.Now().Add(time.Hour)}, domain.InvalidField, "expiresAt"},
		"long dedup id":   {commands.Message{DedupID: strings.Repeat("x", 256)}, domain.InvalidField, "dedupId"},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			messages := []commands.Message{{Payload: []byte("good")}, c.message, c.message}
			for _, queue := range []string{"q", "f"} {
				_, err := b.Publish(ctx, commands.PublishRequest{Channel: queue, Messages: messages})
				e := refusal(t, err)
				require.Equal(t, c.code, e.Code)
				require.Equal(t, c.field, e.Field)
				require.Equal(t, 1, e.Index)
				require.GreaterOrEqual(t, len(e.Errors), 2)
				require.Equal(t, *e, func() domain.Error { first := e.Errors[0]; first.Errors = e.Errors; return first }())
			}
		})
	}
	t.Cleanup(func() { require.Empty(t, b.states("q")+b.states("f")) })
}

func TestG8BadBatches(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.declare("f", spec.FIFO, commands.PolicyPatch{})
	cases := map[string]struct {
		req  commands.PublishRequest
		code domain.Code
	}{
		"empty":           {commands.PublishRequest{Channel: "q"}, domain.BatchEmpty},
		"10,001":          {commands.PublishRequest{Channel: "q", Messages: make([]commands.Message, 10_001)}, domain.BatchTooLarge},
		"over 16 MiB":     {commands.PublishRequest{Channel: "q", Messages: large(17)}, domain.BatchTooLarge},
		"no such queue":   {commands.PublishRequest{Channel: "nope", Messages: make([]commands.Message, 1)}, domain.ChannelNotFound},
		"bad name":        {commands.PublishRequest{Channel: "a\x00'\"", Messages: make([]commands.Message, 1)}, domain.ChannelNotFound},
		"actor":           {commands.PublishRequest{Channel: "q", Actor: "\x00", Messages: make([]commands.Message, 1)}, domain.InvalidField},
		"priority in f":   {commands.PublishRequest{Channel: "f", Messages: []commands.Message{{Priority: 1}}}, domain.InvalidField},
		"many bad":        {commands.PublishRequest{Channel: "q", Messages: bad(500)}, domain.InvalidField},
		"partial, 10,001": {commands.PublishRequest{Channel: "q", Partial: true, Messages: make([]commands.Message, 10_001)}, domain.BatchTooLarge},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			_, err := b.Publish(ctx, c.req)
			e := refusal(t, err)
			require.Equal(t, c.code, e.Code)
			require.LessOrEqual(t, len(e.Errors), 100)
		})
	}
}

func large(n int) []commands.Message {
	messages := make([]commands.Message, n)
	for i := range messages {
		messages[i].Payload = make([]byte, 1<<20)
	}
	return messages
}

func bad(n int) []commands.Message {
	messages := make([]commands.Message, n)
	for i := range messages {
		messages[i].Priority = 77
	}
	return messages
}

func TestPublishPartial(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.publish("q", commands.Message{Payload: []byte("first"), DedupID: "d"})
	res, err := b.Publish(ctx, commands.PublishRequest{Channel: "q", Partial: true, Messages: []commands.Message{
		{Payload: []byte("a")},
		{Priority: 10},
		{Payload: []byte("first"), DedupID: "d"},
		{Payload: []byte("other"), DedupID: "d"},
		{Payload: []byte("b")},
	}})
	require.NoError(t, err)
	require.Nil(t, res.Messages[0].Err)
	require.Equal(t, domain.InvalidField, res.Messages[1].Err.Code)
	require.Equal(t, 1, res.Messages[1].Err.Index)
	require.True(t, res.Messages[2].Duplicate)
	require.Equal(t, domain.DedupConflict, res.Messages[3].Err.Code)
	require.Equal(t, res.Messages[2].MessageID, res.Messages[3].MessageID)
	require.Nil(t, res.Messages[4].Err)
	require.Equal(t, domain.Position(res.Messages[4].MessageID), res.Position)
	require.Equal(t, []string{"first", "a", "b"}, payloads(b.receive("q", 3)))
	b.verify()
}

// If all messages of a partial request are rejected, the call still returns a result, not an error.
func TestPublishPartialAllBad(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	res, err := b.Publish(ctx, commands.PublishRequest{Channel: "q", Partial: true, Messages: bad(3)})
	require.NoError(t, err)
	for _, m := range res.Messages {
		require.Equal(t, domain.InvalidField, m.Err.Code)
	}
}

// Two messages are the same only if all their fields are equal. Moving bytes from one field
// to the next makes another message.
func TestDedupTellsFieldsApart(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	same := []commands.Message{
		{RoutingKey: "k", ContentType: "t", Payload: []byte("{}x")},
		{RoutingKey: "k", ContentType: "t|{}", Payload: []byte("x")},
		{RoutingKey: "k", ContentType: "t", Payload: []byte("|{}x")},
		{RoutingKey: "k", ContentType: "t|{}|{}", Payload: []byte("x")},
		{RoutingKey: "kt", ContentType: "t", Payload: []byte("x")},
		{RoutingKey: "k", ContentType: "tt", Payload: []byte("x")},
		{RoutingKey: "k", ContentType: "t", Headers: json.RawMessage(`{"a":1}`), Payload: []byte("x")},
		{RoutingKey: "k", ContentType: "t", Payload: []byte(`{"a": 1}x`)},
	}
	for i := range same {
		same[i].DedupID = fmt.Sprint(i)
		b.publish("q", same[i])
		for j := range same {
			again := same[j]
			again.DedupID = same[i].DedupID
			res, err := b.Publish(ctx, commands.PublishRequest{Channel: "q", Messages: []commands.Message{again}})
			if i != j {
				require.Equal(t, domain.DedupConflict, refusal(t, err).Code, "%d and %d", i, j)
				continue
			}
			require.NoError(t, err)
			require.True(t, res.Messages[0].Duplicate)
		}
	}
}

// Of two publishes with one dedupId at the same time, both get the id of the stored
// message.
func TestConcurrentDuplicatesGetOneID(t *testing.T) {
	t.Parallel()
	periodic(t)
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	var (
		wg    sync.WaitGroup
		mu    sync.Mutex
		ids   = map[domain.MessageID]bool{}
		fresh int
	)
	for range 30 {
		wg.Go(func() {
			res, err := b.Publish(ctx, commands.PublishRequest{
				Channel:  "q",
				Messages: []commands.Message{{Payload: []byte("x"), DedupID: "d"}},
			})
			if !assert.NoError(t, err) {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			ids[res.Messages[0].MessageID] = true
			if !res.Messages[0].Duplicate {
				fresh++
			}
		})
	}
	wg.Wait()
	require.Len(t, ids, 1)
	require.Equal(t, 1, fresh)

	_, err := b.Publish(ctx, commands.PublishRequest{Channel: "q", Messages: []commands.Message{
		{Payload: []byte("new")}, {Payload: []byte("y"), DedupID: "d"},
	}})
	e := refusal(t, err)
	require.Equal(t, domain.DedupConflict, e.Code)
	require.Equal(t, 1, e.Index)
	for id := range ids {
		require.Contains(t, e.Message, id.String())
	}
	require.Equal(t, "ready:1", b.states("q"), "nothing of the refused request is stored")
}

// Payloads are delivered byte for byte, and headers keep their names.
func TestPayloadBytesSurvive(t *testing.T) {
	t.Parallel()
	periodic(t)
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	all := make([]byte, 256)
	for i := range all {
		all[i] = byte(i)
	}
	want := [][]byte{
		[]byte(`{"n":1234567890123456789,"m":0.1234567890123456789012,"e":1e400,"z":-0,"k":1,"k":2}`),
		all,
		{},
		bytes.Repeat([]byte{0xff}, 1<<20),
	}
	for _, payload := range want {
		b.publish("q", commands.Message{
			Payload: payload, RoutingKey: "ключ.🔑", ContentType: "application/x-test",
			Headers: []byte(`{"traceId":"1","TRACEID":"2","x-é":"3","n":1234567890123456789}`),
		})
	}
	for range 2 { // check the first delivery, and the redelivery after a retry
		got := b.receive("q", len(want))
		for i, d := range got {
			require.Equal(t, want[i], d.Payload)
			require.Equal(t, "ключ.🔑", d.RoutingKey)
			require.Equal(t, "application/x-test", d.ContentType)
			h := headers(t, d.Headers)
			require.Equal(t, "1", h["traceId"])
			require.Equal(t, "2", h["TRACEID"])
			require.Equal(t, "3", h["x-é"])
			require.Contains(t, string(d.Headers), "1234567890123456789")
		}
		_, err := b.Nack(ctx, commands.NackRequest{SettleRequest: settle("q", got...), Delay: new(time.Duration(0))})
		require.NoError(t, err)
	}
}

// If an open transaction holds a key, a FIFO publish waits for it. Other keys of the same
// broker do not wait.
func TestPublishWaitsForHeldKey(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("f", spec.FIFO, commands.PolicyPatch{})
	tx, err := b.pool.Begin(ctx)
	require.NoError(t, err)
	_, err = b.PublishTx(ctx, tx, commands.PublishRequest{Channel: "f", Messages: []commands.Message{{RoutingKey: "k", Payload: []byte("1")}}})
	require.NoError(t, err)

	done := make(chan error, 1)
	go func() {
		_, err := b.Publish(ctx, commands.PublishRequest{Channel: "f", Messages: []commands.Message{{RoutingKey: "k", Payload: []byte("2")}}})
		done <- err
	}()
	for i := range 20 {
		b.publishTexts("f", fmt.Sprint("other-", i), "x")
	}
	select {
	case err := <-done:
		t.Fatalf("published while the key was held: %v", err)
	default:
	}
	require.NoError(t, tx.Commit(ctx))
	require.NoError(t, <-done)
	require.Equal(t, []string{"1", "2"}, payloads(b.poll(commands.PollRequest{Queue: "f", RoutingKeys: []string{"k"}})))
}

// If an open transaction holds a dedupId, only publishes with this id wait.
func TestPublishWaitsForHeldDedup(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	held := commands.PublishRequest{Channel: "q", Messages: []commands.Message{{Payload: []byte("1"), DedupID: "d"}}}
	tx, err := b.pool.Begin(ctx)
	require.NoError(t, err)
	first, err := b.PublishTx(ctx, tx, held)
	require.NoError(t, err)

	done := make(chan commands.PublishResult, 1)
	go func() {
		res, err := b.Publish(ctx, held)
		assert.NoError(t, err)
		done <- res
	}()
	for range 20 {
		b.publishTexts("q", "", "x")
	}
	require.NoError(t, tx.Commit(ctx))
	second := <-done
	require.Equal(t, first.Messages[0].MessageID, second.Messages[0].MessageID)
	require.True(t, second.Messages[0].Duplicate)
}

// A repeated publish fails as busy, because another transaction has locked one of its keys. The next repetition
// must still be recognized as a duplicate.
func TestDedupOutlivesBusyRepeat(t *testing.T) {
	t.Parallel()
	periodic(t)
	b := setup(t)
	b.declare("f", spec.FIFO, commands.PolicyPatch{})
	failFast := serve(t, b.pool, commands.Config{PublishWait: 50 * time.Millisecond})
	req := commands.PublishRequest{Channel: "f", Messages: []commands.Message{
		{RoutingKey: "free", Payload: []byte("1"), DedupID: "1"}, {RoutingKey: "k", Payload: []byte("2"), DedupID: "2"},
	}}
	first, err := b.Publish(ctx, req)
	require.NoError(t, err)

	tx, err := b.pool.Begin(ctx)
	require.NoError(t, err)
	_, err = b.PublishTx(ctx, tx, commands.PublishRequest{Channel: "f", Messages: []commands.Message{{RoutingKey: "k"}}})
	require.NoError(t, err)
	_, err = failFast.Publish(ctx, req)
	require.Equal(t, domain.Busy, refusal(t, err).Code)
	require.NoError(t, tx.Rollback(ctx))

	again, err := b.Publish(ctx, req)
	require.NoError(t, err)
	for i, m := range again.Messages {
		require.True(t, m.Duplicate)
		require.Equal(t, first.Messages[i].MessageID, m.MessageID)
	}
	require.Equal(t, "ready:2", b.states("f"))
}

// A rejected request stores nothing, so another request in the same transaction can use its dedup IDs without
// counting as a duplicate.
func TestNoDuplicateOfRefused(t *testing.T) {
	t.Parallel()
	periodic(t)
	b := setup(t)
	b.declare("f", spec.FIFO, commands.PolicyPatch{})
	b.publish("f", commands.Message{DedupID: "used", Payload: []byte("other")})
	publish := func(requests []int, dedup ...string) (statuses string) {
		n := len(requests)
		err := b.pool.QueryRow(ctx, `
			select array_to_string(coalesce(w.statuses, leat_core.statuses($2)), ' ')
			from leat_core.write_messages((select c.id from leat.channels c where c.name = 'f'), false, array_fill(''::text, array[$2::integer]),
				array_fill('x'::bytea, array[$2]), requests => $1, dedup_ids => $3) w`,
			requests, n, dedup).Scan(&statuses)
		require.NoError(t, err)
		return statuses
	}
	// Request 1 is refused because one of its messages has a dedup conflict. Request 2 shares a dedup ID with request
	// 1, and request 3 with request 2, so both fail as busy instead of counting as duplicates.
	require.Equal(t, "refused_with_request dedup_conflict busy refused_with_request busy stored",
		publish([]int{1, 1, 2, 2, 3, 4}, "a", "used", "a", "c", "c", "d"))
	require.Equal(t, "ready:2", b.states("f"))
	require.Equal(t, "stored stored stored", publish([]int{1, 1, 2}, "a", "b", "c"))
	require.Equal(t, "duplicate duplicate duplicate duplicate", publish([]int{1, 1, 2, 3}, "a", "b", "c", "d"))
}

// G9: after the maximum wait, the error is busy.
func TestPublishGivesUpOnHeldKey(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("f", spec.FIFO, commands.PolicyPatch{})
	failFast := serve(t, b.pool, commands.Config{PublishWait: 50 * time.Millisecond})
	req := commands.PublishRequest{Channel: "f", Messages: []commands.Message{{RoutingKey: "free"}, {RoutingKey: "k"}}}
	tx, err := b.pool.Begin(ctx)
	require.NoError(t, err)
	_, err = b.PublishTx(ctx, tx, commands.PublishRequest{Channel: "f", Messages: req.Messages[1:]})
	require.NoError(t, err)

	_, err = failFast.Publish(ctx, req)
	e := refusal(t, err)
	require.Equal(t, domain.Busy, e.Code)
	require.Positive(t, e.RetryAfter)
	req.Partial = true
	res, err := failFast.Publish(ctx, req)
	require.NoError(t, err)
	require.Nil(t, res.Messages[0].Err)
	require.Equal(t, domain.Busy, res.Messages[1].Err.Code)

	short, cancel := context.WithTimeout(ctx, 30*time.Millisecond)
	defer cancel()
	_, err = b.Publish(short, commands.PublishRequest{Channel: "f", Messages: req.Messages[1:]})
	require.ErrorIs(t, err, context.DeadlineExceeded)
	b.stop() // the broker may still be running its last attempt at the timed-out publish
	require.NoError(t, tx.Rollback(ctx))
	require.Equal(t, "ready:1", b.states("f"))
}

// A caller's bad item affects only this caller, whatever shared its transaction.
func TestPublishBadItemFailsAlone(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.publish("q", commands.Message{Payload: []byte("first"), DedupID: "d"})
	var wg sync.WaitGroup
	for i := range 200 {
		wg.Go(func() {
			m := commands.Message{Payload: []byte("x")}
			if i%10 == 0 {
				m.DedupID = "d"
			}
			_, err := b.Publish(ctx, commands.PublishRequest{Channel: "q", Messages: []commands.Message{m}})
			assert.Equal(t, i%10 == 0, err != nil)
		})
	}
	wg.Wait()
	require.Equal(t, "ready:181", b.states("q"))
	b.verify()
}

// The broker finds a queue that was deleted and declared again in another mode.
func TestPublishToRedeclaredQueue(t *testing.T) {
	t.Parallel()
	b := setup(t)
	other := serve(t, b.pool, commands.Config{})
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	other.publishTexts("q", "", "x")
	require.NoError(t, b.DeleteChannel(ctx, "test", "q", true))
	_, err := other.Publish(ctx, commands.PublishRequest{Channel: "q", Messages: []commands.Message{{}}})
	require.Equal(t, domain.ChannelNotFound, refusal(t, err).Code)
	_, err = other.Poll(ctx, commands.PollRequest{Queue: "q", Max: 1})
	require.Equal(t, domain.ChannelNotFound, refusal(t, err).Code)

	b.declare("q", spec.FIFO, commands.PolicyPatch{})
	other.publishTexts("q", "k", "1", "2")
	require.NoError(t, b.DeleteChannel(ctx, "test", "q", true))
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	require.Empty(t, other.poll(commands.PollRequest{Queue: "q"}))
	other.publishTexts("q", "k", "3")
	require.Equal(t, []string{"3"}, payloads(other.poll(commands.PollRequest{Queue: "q"})))
}
