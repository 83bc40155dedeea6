package outbox

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/api/client/pgtx"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

// withApps returns a function that runs a subtest with a new outbox. They all share a broker and a database.
func withApps(t *testing.T) func(name string, test func(t *testing.T, a *app)) {
	t.Helper()
	url, db := serve(t), dbtest.NewEmpty(t)
	return func(name string, test func(t *testing.T, a *app)) {
		t.Run(name, func(t *testing.T) { test(t, newApp(t, db, url)) })
	}
}

func TestForwarding(t *testing.T) {
	t.Parallel()
	run := withApps(t)

	run("every field arrives", func(t *testing.T, a *app) {
		queue, f := a.declare("q", api.ChannelSpec{}), a.forwarder()
		cause, err := a.broker.Publish(t.Context(), a.stream("s"), api.Message{Payload: []byte("1")})
		require.NoError(t, err)
		const headers = `{"n":1.5,"traceparent":"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"}`
		soon, later := time.Now().Add(time.Hour).Truncate(time.Second), time.Now().Add(2*time.Hour).Truncate(time.Second)
		full := api.Message{
			RoutingKey: "ann", PayloadBase64: []byte{0, 255}, ContentType: "image/png", Headers: []byte(headers), Priority: 7,
			DeliverAt: &soon, ExpiresAt: &later, DedupID: "once", CausedBy: []domain.MessageID{cause.MessageID},
		}
		tx := a.begin()
		for _, m := range []api.Message{full, full, {Payload: []byte(`{"a": 1,  "a": 2}`)}, {PayloadBase64: []byte{}}} {
			id, err := pgtx.Publish(t.Context(), a.broker, tx, queue, m)
			require.NoError(t, err)
			require.Zero(t, id)
		}
		require.NoError(t, tx.Commit(t.Context()))
		a.exec(`select leat.publish($1, 'null'::json, null, null, null, null, caused_by => '{}')`, queue)
		f.drain()

		ready := a.take(queue)
		require.Len(t, ready, 3)
		for i, want := range []string{`{"a": 1,  "a": 2}`, "", "null"} {
			require.Equal(t, want, string(ready[i].Bytes()))
		}
		require.Equal(t, "application/json", ready[2].ContentType)
		page, err := a.broker.Messages(t.Context(), queue, client.MessagesFilter{})
		require.NoError(t, err)
		require.Len(t, page.Messages, 1, "the dedup ID holds")
		got := page.Messages[0]
		require.Equal(t, []any{"ann", []byte{0, 255}, "image/png", 7}, []any{got.RoutingKey, got.Bytes(), got.ContentType, got.Priority})
		require.JSONEq(t, headers, regexp.MustCompile(`, ?"leat-outbox-\w+": ?"[^"]*"`).ReplaceAllString(string(got.Headers), ""))
		require.True(t, soon.Equal(*got.DueAt) && later.Equal(*got.ExpiresAt))
		got, err = a.broker.Message(t.Context(), got.MessageID)
		require.NoError(t, err)
		require.Equal(t, full.CausedBy, got.CausedBy)
	})

	run("a late commit arrives, and a rollback does not", func(t *testing.T, a *app) {
		stream, f := a.stream("s"), a.forwarder()
		late, undone := a.begin(), a.begin()
		a.publishIn(late, stream, "3")
		a.publishIn(undone, stream, "0")
		a.publish(stream, "1", "2")
		a.publishIn(late, stream, "4")
		_, err := f.step(t.Context()) // the cursor is now past the first row of the open transaction
		require.NoError(t, err)
		require.NoError(t, late.Commit(t.Context()))
		require.NoError(t, undone.Rollback(t.Context()))
		a.publish(stream, "5")
		f.drain()
		require.Equal(t, "1 2 3 4 5", a.stored(stream))
		require.Equal(t, Status{Name: a.name, Forwarded: 5, Refused: []Refused{}, SetAsideRows: []SetAsideRow{}}, a.status())
	})

	run("rows that a restore puts back under a running forwarder are found", func(t *testing.T, a *app) {
		stream, f := a.stream("s"), a.forwarder()
		a.publish(stream, "1")
		a.exec(`create table backup as table leat.outbox; delete from leat.outbox; update backup set xid = '4000000000'`)
		f.drain()
		a.exec(`truncate leat.outbox; insert into leat.outbox overriding system value table backup`)
		f.drain()
		require.Equal(t, "1", a.stored(stream))
	})

	run("a batch is stored once, whatever is lost", func(t *testing.T, a *app) {
		stream, first, second := a.stream("s"), a.forwarder(), a.forwarder()
		a.publish(stream, "1")
		first.loseResponse()
		require.True(t, a.status().Failing)
		second.drain()
		require.Empty(t, second.requests, "the ledger has the answer")

		a.publish(stream, "2")
		arrive := first.delayRequest()
		second.drain()
		require.Equal(t, http.StatusConflict, arrive())

		a.publish(stream, "3")
		arrive = first.delayRequest()
		require.Equal(t, http.StatusOK, arrive())
		second.drain() // it sends the batch too

		a.publish(stream, "4")
		first.intercept = func(pass func() (*http.Response, error)) (*http.Response, error) {
			second.drain()
			a.publish(stream, "5")
			second.drain()
			return pass()
		}
		first.drain() // it wakes up two batches later
		require.Equal(t, "1 2 3 4 5", a.stored(stream))
		status := a.status()
		require.False(t, status.Failing)
		require.Contains(t, status.LastError, errLost.Error())
	})

	run("batches fit into a request", func(t *testing.T, a *app) {
		f := a.forwarder()
		a.exec(`select leat.publish('c' || i, '1') from generate_series(1, 150) i`)
		a.exec(`select leat.publish('large', repeat('x', 1048576)) from generate_series(1, 3)`)
		a.exec(`insert into leat.outbox (channel, size, payload, routing_key, content_type, priority)
			select 'many', 1, '1', '', 'a/b', 0 from generate_series(1, $1)`, batchRows+1)
		var batches []string
		for batches == nil || len(f.backlog.channels) > 0 {
			p, rows, err := f.advance(t.Context(), true)
			require.NoError(t, err)
			f.outcome = &mark{Token: p.token}
			if len(rows) > 0 {
				batches = append(batches, fmt.Sprint(len(p.parts), " parts, ", len(rows), " rows"))
			}
		}
		require.Equal(t, []string{"99 parts, 99 rows", "52 parts, 53 rows", "2 parts, 5000 rows", "1 parts, 2 rows"}, batches)
	})

	run("times pass while rows wait", func(t *testing.T, a *app) {
		queue, f := a.declare("q", api.ChannelSpec{}), a.forwarder()
		a.publish(queue, "1", "2", "3")
		arrive := f.delayRequest()
		a.exec(`update leat.outbox set deliver_at = now() - interval '2 days' where id = 1; update leat.outbox set expires_at = now() where id = 2`)
		f.drain()
		require.Equal(t, http.StatusConflict, arrive(), "the batch with the expired row was voided")
		require.Len(t, a.take(queue), 2)
		status := a.status()
		require.Equal(t, []int64{0, 2, 1}, []int64{status.Waiting, status.Forwarded, status.Expired})
		require.Regexp(t, `expired.* count=1 firstRow=2 `, f.log.String())
		require.NotContains(t, f.log.String(), "refuses")
	})

	run("a row that expires on its way stops no other", func(t *testing.T, a *app) {
		queue, f := a.declare("q", api.ChannelSpec{}), a.forwarder()
		f.drain()
		a.exec(`select leat.publish($1, n::text, expires_at => now() + interval '50s') from generate_series(1, 3) n`, queue)
		a.exec(`update leat.outbox set deliver_at = now() + interval '40s' where id = 3`)
		p, rows, err := f.advance(t.Context(), true)
		require.NoError(t, err)
		rows[0].deadline = time.Now().Add(-time.Second)
		rows[0].message.ExpiresAt = &rows[0].deadline
		due, expires := *rows[2].message.DeliverAt, *rows[2].message.ExpiresAt
		require.NoError(t, f.send(t.Context(), &p, rows))
		f.drain()
		require.Len(t, f.requests, 2, "the batch is sent again at once, without a void")
		require.EqualValues(t, 3, a.status().Forwarded)
		page, err := a.broker.Messages(t.Context(), queue, client.MessagesFilter{})
		require.NoError(t, err)
		delayed := page.Messages[len(page.Messages)-1]
		require.WithinDuration(t, due, *delayed.DueAt, 20*time.Second)
		require.WithinDuration(t, expires.Add(delayed.DueAt.Sub(due)), *delayed.ExpiresAt, 2*time.Millisecond)
	})

	run("the log and consumers learn who has published, and when", func(t *testing.T, a *app) {
		queue, f := a.declare("q", api.ChannelSpec{}), a.forwarder()
		f.ledger.broker = a.connect(client.Options{Client: "forwarder"})
		_, err := a.broker.AlterChannel(t.Context(), queue, api.ChannelPatch{Policy: api.PolicyPatch{Producers: &[]string{"forwarder"}}})
		require.NoError(t, err)
		tx := a.begin()
		for _, name := range []string{`check"out`, "backoffice"} {
			_, err := pgtx.Publish(t.Context(), a.connect(client.Options{Client: name}), tx, queue, api.Message{Payload: []byte("1"), DedupID: "once"})
			require.NoError(t, err)
		}
		_, err = tx.Exec(t.Context(), `select leat.publish_batch($1, '{2}'::text[], actor => 'import'), leat.publish($1, '3')`, queue)
		require.NoError(t, err)
		require.NoError(t, tx.Commit(t.Context()))
		a.exec(`select leat.publish($1, '4', headers => '{"leat-outbox-client":"copied","leat-outbox-time":"copied"}')`, queue)
		a.exec(`update leat.outbox set created_at = '2026-01-02 03:04:05Z'::timestamptz + id * interval '1 us'`)
		f.drain()

		var got []string
		for _, d := range a.take(queue) {
			var headers, data map[string]string
			history, err := a.broker.History(t.Context(), d.MessageID)
			require.NoError(t, errors.Join(err, json.Unmarshal(d.Headers, &headers), json.Unmarshal(history[0].Data, &data)))
			require.Equal(t, headers["leat-outbox-time"], data["calledAt"])
			got = append(got, history[0].Actor+" "+headers["leat-outbox-client"]+" "+data["calledAt"])
		}
		require.Equal(t, []string{
			`forwarder/check"out check"out 2026-01-02T03:04:05.000001Z`, "forwarder/import import 2026-01-02T03:04:05.000003Z",
			"forwarder/backoffice backoffice 2026-01-02T03:04:05.000004Z", "forwarder  2026-01-02T03:04:05.000005Z",
		}, got)
		status := a.status()
		require.Equal(t, []int64{1, 0}, []int64{status.Duplicates, status.SetAside}, "neither counts as content")
	})

	run("duplicates and unroutable rows are counted and logged", func(t *testing.T, a *app) {
		stream, exchange, f := a.stream("s"), a.declare("x", api.ChannelSpec{Kind: "exchange", Type: "fanout"}), a.forwarder()
		for range 2 {
			a.exec(`select leat.publish_batch($1, '{1,1}'::text[], dedup_ids => '{a,a}'), leat.publish($2, '1')`, stream, exchange)
			f.drain()
		}
		status := a.status()
		require.Equal(t, []int64{6, 3, 2}, []int64{status.Forwarded, status.Duplicates, status.Unroutable})
		require.Regexp(t, `duplicates.* channel=`+stream+` count=2 firstRow=4 lastRow=5`, f.log.String())
		require.Regexp(t, `unroutable.* channel=`+exchange+` count=1 firstRow=6`, f.log.String())
	})

	run("a database that was built from a dump of the schema", func(t *testing.T, a *app) {
		stream := a.stream("s")
		a.exec(`delete from leat.outbox_state`)
		a.publish(stream, "1")
		require.EqualValues(t, 1, a.status().Waiting)
		f := a.forwarder()
		f.loseResponse()
		require.True(t, a.status().Failing)
		f.drain()
		require.Equal(t, "1", a.stored(stream))
		a.exec(`delete from leat.outbox_state;` + SQL)
		require.Equal(t, []string{"1"}, texts(t, a.db, `select format::text from leat.outbox_state`))
	})

	run("several running forwarders keep the order", func(t *testing.T, a *app) {
		streams := []string{a.stream("a"), a.stream("b")}
		for range 2 {
			a.run(dbtest.URL(a.db))
		}
		var want []string
		for i := range 40 {
			want = append(want, strconv.Itoa(i))
		}
		var writers sync.WaitGroup
		for _, stream := range streams {
			writers.Go(func() {
				for i, payload := range want {
					_, err := a.db.Exec(t.Context(), `select leat.publish($1, $2::text), pg_sleep($3)`, stream, payload, float64(i%4)/500)
					assert.NoError(t, err)
				}
			})
		}
		writers.Wait()
		a.awaitEmptyOutbox()
		for _, stream := range streams {
			require.Equal(t, strings.Join(want, " "), a.stored(stream))
		}
	})
}

func TestRefusedRows(t *testing.T) {
	t.Parallel()
	run := withApps(t)

	run("a missing channel holds back only itself", func(t *testing.T, a *app) {
		sound, missing, f := a.stream("sound"), a.channel("missing"), a.forwarder()
		a.publish(sound, "1")
		a.publish(missing, "1", "2")
		f.drain()
		require.Equal(t, "1", a.stored(sound))
		status := a.status()
		require.Len(t, status.Refused, 1)
		require.Equal(t, []any{int64(2), missing, 1}, []any{status.Refused[0].Row, status.Refused[0].Channel, status.Refused[0].Attempts})
		require.Regexp(t, `^channel_not_found: There is no channel`, status.LastError)
		require.Contains(t, f.log.String(), "channel="+missing+" row=2")

		f = a.forwarder() // the refusal outlasts a forwarder
		a.publish(missing, "3")
		a.publish(sound, "2")
		a.endBackoff()
		f.drain()
		require.Equal(t, "1 2", a.stored(sound))
		require.Len(t, f.requests, 3, "the retry, its void, and a batch for the other channel")
		require.Equal(t, []string{"00:00:00.5"}, texts(t, a.db, `select (retry_at - refused_at - interval '1h')::text from leat.outbox_refusals`))

		a.stream("missing")
		a.endBackoff()
		f.drain()
		require.Equal(t, "1 2 3", a.stored(missing))
		require.Empty(t, texts(t, a.db, `select channel from leat.outbox_refusals`))
	})

	run("a batch is voided before its rows are sent again", func(t *testing.T, a *app) {
		sound, first, second := a.stream("sound"), a.forwarder(), a.forwarder()
		a.publish(sound, "1")
		a.publish(a.channel("late"), "1")
		arrive := first.delayRequest()
		second.drain()
		late := a.stream("late")
		require.Equal(t, http.StatusConflict, arrive())
		a.endBackoff()
		first.drain()
		require.Equal(t, "1 1", a.stored(sound)+" "+a.stored(late))
	})

	run("a batch that is stored is not voided by the refusal of its repeat", func(t *testing.T, a *app) {
		sound, gone, first, second := a.stream("sound"), a.stream("gone"), a.forwarder(), a.forwarder()
		second.drain()
		a.publish(sound, "1")
		a.publish(gone, "1")
		first.loseResponse()
		require.NoError(t, a.broker.DeleteChannel(t.Context(), gone, true))
		second.drain()
		require.Equal(t, "1", a.stored(sound))
		require.Zero(t, a.status().Waiting)
	})

	run("the rows before a bad one pass, and those behind it after a skip", func(t *testing.T, a *app) {
		stream, f, url := a.stream("s"), a.forwarder(), dbtest.URL(a.db)
		a.exec(`select leat.publish_batch($1, '{1,2,3,4,5,6}'::text[], priorities => '{0,0,1,0,1}')`, stream)
		f.drain()
		require.Equal(t, "1 2", a.stored(stream))
		require.Regexp(t, `^invalid_field: priority: cannot be given for a stream`, a.status().LastError)
		_, err := Skip(t.Context(), url, 4, false)
		require.ErrorIs(t, err, ErrNotRefused)
		skipped, err := Skip(t.Context(), url, 3, false)
		require.NoError(t, err)
		require.Equal(t, Skipped{stream, 1}, skipped)

		f.drain()
		require.Equal(t, "1 2 4", a.stored(stream))
		require.EqualValues(t, 5, a.status().Refused[0].Row)
		a.publish(a.channel("other"), "1")
		skipped, err = Skip(t.Context(), url, 5, true)
		require.NoError(t, err)
		require.Equal(t, Skipped{stream, 2}, skipped)
		require.EqualValues(t, 1, a.status().Waiting)
	})

	run("a row is not skipped while its retry may arrive", func(t *testing.T, a *app) {
		f := a.forwarder()
		a.publish(a.channel("late"), "1")
		f.drain()
		a.endBackoff()
		f.delayRequest()
		conn, err := connectURL(t.Context(), dbtest.URL(a.db))
		require.NoError(t, err)
		defer conn.Close(t.Context())
		_, err = trySkip(t.Context(), conn, 1, false)
		require.ErrorIs(t, err, errInFlight)
	})

	run("a full queue gets what it has room for", func(t *testing.T, a *app) {
		var spec api.ChannelSpec
		spec.Policy.Limit.Messages = new(int64(3))
		queue, f := a.declare("q", spec), a.forwarder()
		a.publish(queue, "1", "2", "3", "4", "5")
		var got []string
		for range 2 {
			f.drain()
			for _, d := range a.take(queue) {
				got = append(got, string(d.Bytes()))
			}
			a.endBackoff()
		}
		require.Equal(t, []string{"1", "2", "3", "4", "5"}, got)
		require.Contains(t, f.log.String(), "queue_full")
	})

	run("a batch that a proxy finds too large is split", func(t *testing.T, a *app) {
		one, two, f := a.stream("one"), a.stream("two"), a.forwarder()
		a.publish(one, "1", "2")
		a.publish(two, "3")
		f.intercept = func(func() (*http.Response, error)) (*http.Response, error) {
			return &http.Response{StatusCode: http.StatusRequestEntityTooLarge, Body: io.NopCloser(strings.NewReader("too large"))}, nil
		}
		f.drain()
		require.Equal(t, "1 2 3", a.stored(one)+" "+a.stored(two))
		require.Len(t, f.requests, 4)
	})
}

func TestDivergence(t *testing.T) {
	t.Parallel()
	run := withApps(t)
	// takeOver requires that a new forwarder stops, and then takes over.
	takeOver := func(t *testing.T, a *app, finding string) {
		t.Helper()
		err := Run(t.Context(), Config{Name: a.name, From: dbtest.URL(a.db), Broker: a.broker})
		require.ErrorAs(t, err, new(*DivergedError))
		require.Regexp(t, finding, err.Error())
		require.Equal(t, err.Error(), a.status().LastError)
		f := a.forwarder()
		f.Takeover = true
		f.drain()
		require.Contains(t, f.log.String(), "took over")
		require.False(t, a.status().Failing)
	}

	run("a clone or a restore of the application's database", func(t *testing.T, a *app) {
		stream := a.stream("s")
		a.publish(stream, "1")
		clone := a.clone()
		original := a.forwarder()
		original.Takeover = true // it applies only to the start
		original.drain()
		clone.publish(stream, "2")
		takeOver(t, clone, `is a clone or was restored.* rows \(2\) are sent, of which up to 1 may be repeats`)
		require.Equal(t, "1 1 2", a.stored(stream))

		a.publish(stream, "3")
		require.ErrorAs(t, original.drainOrFail(), new(*DivergedError))
		require.Equal(t, "1 1 2", a.stored(stream))
	})

	run("a broker that has lost batches", func(t *testing.T, a *app) {
		stream, f := a.stream("s"), a.forwarder()
		a.publish(stream, "1", "2")
		f.drain()
		require.NoError(t, a.broker.DeleteChannel(t.Context(), f.ledger.stream, true))
		a.publish(stream, "3")
		require.Error(t, f.drainOrFail())
		takeOver(t, a, `lacks batches .* of those batches \(2\)`)
		require.Equal(t, "1 2 3", a.stored(stream))
	})

	run("a ledger at the same version with another token", func(t *testing.T, a *app) {
		f := a.forwarder()
		a.publish(a.stream("s"), "1")
		f.drain()
		a.exec(`update leat.outbox_progress set last_token = 'other'`)
		takeOver(t, a, `has other batches`)
	})

	run("another name", func(t *testing.T, a *app) {
		stream, f := a.stream("s"), a.forwarder()
		a.publish(stream, "1")
		f.drain()
		a.publish(stream, "2")
		a.name += "-new"
		takeOver(t, a, `under the name \w+, not \w+-new`)
		require.Equal(t, "1 2", a.stored(stream))
	})

	run("a ledger that has lost its last mark", func(t *testing.T, a *app) {
		stream, f := a.stream("s"), a.forwarder()
		erase := func() {
			page, err := a.broker.ReadKey(t.Context(), f.ledger.stream, ledgerKey, client.KeyFilter{Backwards: true, Limit: 1})
			require.NoError(t, err)
			require.JSONEq(t, `1`, string(decodeMark(t, page.Messages[0])["format"]))
			_, err = a.broker.Erase(t.Context(), api.EraseRequest{MessageIDs: []domain.MessageID{page.Messages[0].MessageID}, Reason: "test"}, nil)
			require.NoError(t, err)
		}
		for _, payload := range []string{"1", "2"} {
			a.publish(stream, payload)
			f.drain()
		}
		erase()
		f = a.forwarder()
		a.publish(stream, "3")
		f.loseResponse() // so the loss of a confirmed mark has stopped nothing
		erase()
		takeOver(t, a, `retention or an erasure .* up to 1 may be repeats`)
		require.Equal(t, "1 2 3 3", a.stored(stream))
	})
}

func decodeMark(t *testing.T, m api.StreamMessage) (fields map[string]json.RawMessage) {
	t.Helper()
	require.NoError(t, json.Unmarshal(m.Bytes(), &fields))
	return fields
}
