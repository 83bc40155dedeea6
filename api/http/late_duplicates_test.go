package httpapi_test

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/internal/apptx"
	"leat/api/internal/handled"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

func (s site) endDedupWindows() {
	s.t.Helper()
	_, err := s.pool.Exec(s.t.Context(), `update leat.dedup set expires_at = clock_timestamp()`)
	require.NoError(s.t, err)
}

// publishLate publishes a message after all dedup windows have ended.
func (s site) publishLate(channel, format string, args ...any) api.Published {
	s.t.Helper()
	s.endDedupWindows()
	r := s.call("POST", "/v1/channels/"+channel+"/messages", `{"messages":[`+fmt.Sprintf(format, args...)+`]}`)
	require.Less(s.t, r.status, 300, "%s", r.body)
	return read[api.PublishResult](r).Messages[0]
}

// loseAndRebuildLastingIDs checks that the log alone restores the lasting dedup IDs.
func (s site) loseAndRebuildLastingIDs() {
	s.t.Helper()
	const (
		rows    = `select jsonb_agg(l order by digest) from leat.lasting_dedup l`
		missing = `select count(*) from leat_core.verify_lasting()`
	)
	before := s.sql(rows)
	require.Equal(s.t, "0", s.sql(missing))
	_, err := s.pool.Exec(s.t.Context(), `delete from leat.lasting_dedup`)
	require.NoError(s.t, err)
	require.NotEqual(s.t, "0", s.sql(missing))
	s.sql(`leat_core.rebuild_lasting()`)
	require.Equal(s.t, before, s.sql(rows))
}

// G2: a handler's retries outlast the dedup window. Every way of publishing has to recognize the first attempt's message.
func TestG2ChosenDedupIDHoldsForItsCause(t *testing.T) {
	t.Parallel()
	var logged log
	s := setupLogged(t, slog.New(slog.NewTextHandler(&logged, nil)))
	s.declare("orders", `{}`)
	s.declare("charges", `{}`)
	s.declare("shop", `{"kind":"exchange","type":"fanout"}`)
	s.sql(`leat.declare_link('shop', 'charges')`)
	order, other := s.publish("orders", `{"payload":1}`), s.publish("orders", `{"payload":2}`)
	const charge = `{"payload":%d,"dedupId":"charge","causedBy":[%d]}`

	for _, channel := range []string{"charges", "shop"} {
		first := s.publishLate(channel, charge, 1, order)
		s.must(409, "POST", "/v1/channels/"+channel+"/messages", `{"messages":[`+fmt.Sprintf(charge, 2, order)+`]}`) // within the window
		first.Duplicate = true
		require.Equal(t, first, s.publishLate(channel, charge, 1, order))
		require.NotContains(t, logged.String(), "channel="+channel)
		require.Equal(t, first, s.publishLate(channel, charge, 2, order), "a conflict would block every recovery")
		require.Regexp(t, `other content.* channel=`+channel+` .*original=`+first.MessageID.String(), logged.String())
		require.Equal(t, first, s.publishLate(channel, `{"payload":1,"dedupId":"charge","causedBy":[%d,%d]}`, other, order), "a batch may regroup")

		require.False(t, s.publishLate(channel, charge, 3, other).Duplicate)
		require.Equal(t, first.MessageID, s.publish(channel, fmt.Sprintf(charge, 1, order)), "the other cause has the ID's window")
		require.False(t, s.publishLate(channel, `{"payload":1,"dedupId":"charge"}`).Duplicate)

		s.endDedupWindows()
		for _, call := range []string{
			`leat.publish('%s', '1', dedup_id => 'charge', caused_by => '{%d}')`,
			`(leat.publish_batch('%s', '{2}'::text[], dedup_ids => '{charge}', caused_by => '{%d}'))[1]`,
		} {
			require.Equal(t, first.MessageID.String(), s.sql(fmt.Sprintf(call, channel, order)))
		}
	}

	body := fmt.Sprintf(`{"ack":[{"queue":"orders","receipts":%s}],"publish":[{"channel":"charges","messages":[{"payload":1,"dedupId":"charge"}]}]}`,
		receipts(s.poll("orders", 2)[0]))
	require.True(t, read[api.TransactionResult](s.must(200, "POST", "/v1/transactions", body)).Publish[0].Messages[0].Duplicate)

	const abroad = `{"payload":1,"dedupId":"abroad","headers":{"leat-log":%q},"causedBy":[%d]}`
	for _, duplicate := range []bool{false, true} {
		require.Equal(t, duplicate, s.publishLate("charges", abroad, "0123456789abcdef", order).Duplicate)
		require.Equal(t, duplicate, s.publishLate("charges", abroad, "0123456789abcdef", other).Duplicate)
		require.Equal(t, duplicate, s.publishLate("charges", abroad, "fedcba9876543210", order).Duplicate)
		require.False(t, s.publishLate("charges", `{"payload":1,"dedupId":"leat:generated","causedBy":[%d]}`, order).Duplicate)
	}
	s.loseAndRebuildLastingIDs()
}

func TestSQLCallerIsWarnedOfADuplicateWithOtherContent(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{}`)
	cause := s.publish("q", `{"payload":1}`)
	var warnings []string
	config := s.pool.Config().ConnConfig
	config.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) { warnings = append(warnings, n.Message) }
	conn, err := pgx.ConnectConfig(t.Context(), config)
	require.NoError(t, err)
	defer func() { require.NoError(t, conn.Close(t.Context())) }()
	for _, payload := range []string{"1", "1", "2"} {
		require.Empty(t, warnings)
		s.endDedupWindows()
		_, err := conn.Exec(t.Context(), `select leat.publish('q', $1::text, dedup_id => 'd', caused_by => array[$2::bigint])`, payload, cause)
		require.NoError(t, err)
	}
	require.Len(t, warnings, 1)
	require.Contains(t, warnings[0], "other content")
}

// A message takes a random way through error queues, returns, recoveries, republishes and recalls. At each delivery, its handler
// publishes with one dedup ID. That has to be stored exactly if an inbox would run the handler.
func TestSameCauseIsWhatAnInboxCountsAsTheSameMessage(t *testing.T) {
	t.Parallel()
	s, random := setup(t), dbtest.Random(t)
	s.declare("effects", `{}`)
	s.declare("last", `{}`)
	s.declare("errors", `{"policy":{"deadLetterTo":"last","deadLetterKeep":false}}`)
	s.declare("work", `{"policy":{"deadLetterTo":"errors","deadLetterKeep":false}}`)
	s.declare("linked", `{"policy":{"deadLetterTo":"errors","deadLetterKeep":false}}`)
	s.sql(`leat.declare_link('work', 'linked')`)
	s.publish("work", `{"payload":1}`)

	effects, repeats := map[string]domain.MessageID{}, 0
	for range dbtest.Rounds(40, 600) {
		s.sql(`leat.recover_all('last')`)
		queues := strings.Fields(s.sql(`select string_agg(distinct channel, ' ') from leat.queue_messages where channel <> 'effects'`))
		queue := queues[random.IntN(len(queues))]
		d := &read[api.PollResult](s.must(200, "POST", "/v1/queues/"+queue+"/poll", `{"max":1,"wait":"5s"}`)).Deliveries[0]
		d.Channel = queue
		key := queue + " " + apptx.MessageEntry(apptx.MessageID, handled.Delivery(d)).Keys[0] + "#" + api.RecallOf(d.Headers)
		effect := s.publishLate("effects", `{"payload":1,"dedupId":"effect","causedBy":[%d]}`, d.MessageID)
		require.Equal(t, effects[key] != 0, effect.Duplicate, "%s, %s", key, d.Headers)
		if effect.Duplicate {
			require.Equal(t, effects[key], effect.MessageID, key)
			repeats++
		}
		effects[key] = effect.MessageID

		settle := `{"receipts":` + receipts(*d)
		switch way := random.IntN(4); {
		case way == 0 || way == 1 && (queue == "work" || queue == "linked"):
			s.must(200, "POST", "/v1/queues/"+queue+"/ack", settle+`}`)
			s.must(200, "POST", "/v1/republishes", fmt.Sprintf(`{"source":%q,"target":%[1]q,"ids":[%d],"again":%t,"skipLinks":true,"skipRecalled":false}`,
				queue, d.MessageID, random.IntN(2) == 0))
		case way <= 2 && (queue == "errors" || queue == "last"):
			s.must(200, "POST", "/v1/queues/"+queue+"/release", settle+`}`)
			s.must(200, "POST", "/v1/queues/"+queue+"/dead-letters/return", `{"all":true}`)
		default:
			s.must(200, "POST", "/v1/queues/"+queue+"/nack", settle+`,"action":"deadLetter"}`)
		}
	}
	require.NotZero(t, repeats)
	require.Greater(t, len(effects), 1)
	s.loseAndRebuildLastingIDs()
}

// Retry loops and parking give histories of deaths that the random way does not reach.
func TestScopeOfAFailureIsItsInboxKey(t *testing.T) {
	t.Parallel()
	s, random := setup(t), dbtest.Random(t)
	s.declare("home", `{}`)
	s.declare("here", `{}`)
	origin := s.publish("home", `{"payload":1}`)
	for range dbtest.Rounds(50, 2000) {
		deaths := []string{`{"queue":"home","reason":"rejected","count":1,"at":"0"}`}
		for range random.IntN(5) {
			deaths = append(deaths, fmt.Sprintf(`{"queue":%q,"reason":%q,"count":%d,"at":"%d"}`,
				[]string{"here", "delay", "other"}[random.IntN(3)], []string{"expired", "rejected"}[random.IntN(2)], 1+random.IntN(3), 1+random.IntN(9)))
		}
		slices.Reverse(deaths)
		headers := `{"leat-deaths":[` + strings.Join(deaths, ",") + `]` + []string{`}`, `,"leat-parked":{"stream":"s","point":"p"}}`}[random.IntN(2)]
		copied := handled.Message{ID: origin + 1, Origin: origin, Channel: "here", PublishedTo: "home", Headers: []byte(headers)}
		require.Equal(t, apptx.MessageEntry(apptx.MessageID, copied).Keys[0],
			s.sql(fmt.Sprintf(`select leat_core.scope_of_copy(%d, id, '%s') from leat.channels where name = 'here'`, origin, headers)), headers)
	}
}

func TestParkedMessageIsTheSameCauseAsInItsStream(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("effects", `{}`)
	s.declare("parked", `{}`)
	s.declare("s", `{"kind":"stream"}`)
	s.must(201, "PUT", "/v1/streams/s/points/p", "")
	s.must(200, "PATCH", "/v1/streams/s/points/p", `{"maxAttempts":1,"parkIn":"parked"}`)
	const effect = `{"payload":1,"dedupId":"effect","causedBy":[%d]}`
	first := s.publishLate("effects", effect, s.publish("s", `{"payload":1}`))
	s.must(200, "POST", "/v1/streams/s/points/p/fail", `{"offset":0}`)
	require.Equal(t, first.MessageID, s.publishLate("effects", effect, s.poll("parked", 1)[0].MessageID).MessageID)
}

// The event of a copy can lie far behind its ID, when one transaction makes many batches of copies.
func TestCauseAmongManyCopies(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("effects", `{}`)
	s.declare("errors", `{}`)
	s.declare("jobs", `{"policy":{"deadLetterTo":"errors","deadLetterKeep":false}}`)
	s.sql(`select count(leat.publish('jobs', 'x', n::text)) from generate_series(1, 100) n`)
	for range 2 {
		deliveries := s.poll("jobs", 100)
		var messages []string
		for _, d := range deliveries {
			messages = append(messages, fmt.Sprintf(`{"payload":1,"dedupId":"%d","causedBy":[%d]}`, d.OriginMessageID, d.MessageID))
		}
		s.publishLate("effects", "%s", strings.Join(messages, ","))
		s.must(200, "POST", "/v1/queues/jobs/nack", `{"action":"deadLetter","receipts":`+receipts(deliveries...)+`}`)
		s.must(200, "POST", "/v1/queues/errors/dead-letters/return", `{"all":true}`)
	}
	require.Equal(t, "100", s.sql(`select count(*) from leat.events where data ? 'dedupId'`))
}

// G2: a payment provider repeats its webhook for days, and a recall runs the handler again.
func TestG2ChosenDedupIDHoldsForItsKey(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("accounts", versionedStream)
	s.declare("jobs", `{}`)
	job, other := s.publish("jobs", `{"payload":1}`), s.publish("jobs", `{"payload":2}`)
	const payment = `{"routingKey":%q,"payload":%d,"expectedVersion":0,"dedupId":"p/0","causedBy":[%s]}`
	appended := func(key string) []api.Published {
		s.endDedupWindows()
		return read[api.KeyPage](s.must(200, "GET", "/v1/streams/accounts/keys/"+key+"?dedupId=p", "")).Appended
	}

	first := s.publishLate("accounts", payment, "ann", 1, job)
	first.Duplicate = true
	for _, cause := range []string{job.String(), other.String(), ""} {
		require.Equal(t, first, s.publishLate("accounts", payment, "ann", 1, cause))
	}
	require.Equal(t, []api.Published{first}, appended("ann"))
	require.Equal(t, first, s.publishLate("accounts", payment, "ann", 2, job))
	refused := s.must(409, "POST", "/v1/channels/accounts/messages", `{"messages":[`+fmt.Sprintf(payment, "ann", 2, other)+`]}`)
	require.Equal(t, domain.DedupConflict, refused.problem().Code, "a reused ID must not drop another command in silence")
	require.Equal(t, "1", s.sql(`leat.append_message('accounts', 'ann', '1', 0, dedup_id => 'p/0')`))

	require.Empty(t, appended("bob"))
	require.False(t, s.publishLate("accounts", payment, "bob", 1, job).Duplicate, "a transfer has one ID for two keys")
	s.loseAndRebuildLastingIDs()

	s.must(200, "PATCH", "/v1/channels/accounts", `{"policy":{"retention":{"age":"1ms"}}}`)
	s.sql(`leat_core.trim_streams(100)`)
	s.must(200, "PATCH", "/v1/channels/accounts", `{"policy":{"retention":{"age":"1h"}}}`) // or the broker might trim the next event too
	require.Empty(t, appended("ann"))
	const late = `{"routingKey":"ann","payload":1,"dedupId":"p/0","causedBy":[%s]}`
	require.True(t, s.publishLate("accounts", late, job).Duplicate, "the log still has the message")
	second := s.publishLate("accounts", late, "")
	require.False(t, second.Duplicate, "the stream has trimmed the event")
	require.Equal(t, second.MessageID, s.publishLate("accounts", late, "").MessageID)
	s.loseAndRebuildLastingIDs()
}

func TestErasedDedupIDGoesOnHolding(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("accounts", versionedStream)
	s.declare("q", `{}`)
	const message = `{"routingKey":"ann","payload":1,"dedupId":"ann@example.com","causedBy":[%d]}`
	cause := s.publish("q", `{"payload":1}`)
	originals := map[string]domain.MessageID{}
	for _, channel := range []string{"accounts", "q"} {
		originals[channel] = s.publishLate(channel, message, cause).MessageID
	}
	digests := s.sql(`select array_agg(digest) from leat.lasting_dedup where message_id > 0`)
	s.endDedupWindows()
	for range 2 {
		s.must(200, "POST", "/v1/erase", fmt.Sprintf(`{"messageIds":[%d,%d]}`, originals["accounts"], originals["q"]))
	}
	s.loseAndRebuildLastingIDs()
	require.Equal(t, "0", s.sql(`select count(*) from leat.lasting_dedup where digest = any ('`+digests+`')`), "a digest confirms a guess")
	for channel, original := range originals {
		require.Equal(t, original, s.publishLate(channel, message, cause).MessageID)
	}
	require.Equal(t, originals["accounts"], s.publishLate("accounts", `{"routingKey":"ann","payload":2,"dedupId":"ann@example.com"}`).MessageID)
}

func TestMessageThatIsNotStoredKeepsNoLastingID(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{}`)
	s.declare("full", `{"policy":{"limit":{"messages":1}}}`)
	s.declare("x", `{"kind":"exchange","type":"fanout"}`)
	message := fmt.Sprintf(`{"payload":1,"dedupId":"d","causedBy":[%d]}`, s.publish("full", `{"payload":1}`))
	require.Equal(t, domain.QueueFull, s.call("POST", "/v1/channels/full/messages", `{"messages":[`+message+`]}`).problem().Code)
	s.must(422, "POST", "/v1/channels/q/messages", `{"messages":[{"payload":1,"dedupId":"d","causedBy":[9223372036854775807]}]}`)
	require.Empty(t, s.publishLate("x", "%s", message).RoutedTo)
	require.Equal(t, "0", s.sql(`select count(*) from leat.lasting_dedup where message_id > 0`))

	s.sql(`leat.declare_link('x', 'q')`)
	require.False(t, s.publishLate("x", "%s,%[1]s", message).Duplicate)
	require.True(t, s.publishLate("x", "%s", message).Duplicate)
	s.poll("q", 1)
	s.loseAndRebuildLastingIDs()
}

// A handler replaces a reminder by cancelling its key and publishing in one transaction. Its retry cancels the first attempt's
// message, so it has to store another.
func TestLateRetryReplacesTheMessageThatItCancels(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{}`)
	s.declare("reminders", `{}`)
	replace := fmt.Sprintf(`select leat.cancel('reminders', 'ann'); select leat.publish('reminders', '1', 'ann', dedup_id => 'd', caused_by => '{%d}')`,
		s.publish("q", `{"payload":1}`))
	for range 3 {
		s.endDedupWindows()
		_, err := s.pool.Exec(t.Context(), replace)
		require.NoError(t, err)
	}
	s.raises("LE006", replace) // within the window
	s.poll("reminders", 1)
	s.loseAndRebuildLastingIDs()
}

// A slow handler's transaction can outlast the dedup window, while another worker gets the same job.
func TestTransactionThatOutlastsTheWindowStoresItsEffectOnce(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{}`)
	publish := fmt.Sprintf(`select leat.publish('q', '1', dedup_id => 'd', caused_by => '{%d}')`, s.publish("q", `{"payload":1}`))
	begin := func(level pgx.TxIsoLevel, sql string) pgx.Tx {
		tx, err := s.pool.BeginTx(t.Context(), pgx.TxOptions{IsoLevel: level})
		require.NoError(t, err)
		t.Cleanup(func() { _ = tx.Rollback(t.Context()) }) // it may have ended
		_, err = tx.Exec(t.Context(), sql)
		require.NoError(t, err)
		return tx
	}
	outdated := begin(pgx.RepeatableRead, `select from leat.channels`)
	slow := begin(pgx.ReadCommitted, publish+`; update leat.dedup set expires_at = now()`)
	failure := make(chan error, 1)
	go func() {
		_, err := s.pool.Exec(t.Context(), publish)
		failure <- err
	}()
	require.Eventually(t, func() bool {
		return s.sql(`select count(*) from pg_stat_activity where datname = current_database() and wait_event = 'transactionid'`) != "0"
	}, time.Minute, 5*time.Millisecond)
	require.NoError(t, slow.Commit(t.Context()))
	require.ErrorContains(t, <-failure, "55P03")

	s.sql(`leat.sweep(null)`)
	_, err := outdated.Exec(t.Context(), publish)
	require.ErrorContains(t, err, "40001")
	require.NoError(t, outdated.Rollback(t.Context()))
	s.sql(publish)
	require.Equal(t, "1", s.sql(`select count(*) from leat.events where data ? 'dedupId'`))
}
