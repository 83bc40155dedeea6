package httpapi_test

import (
	"context"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	httpapi "leat/api/http"
)

// samples reads the metrics, by name and labels.
func (s site) samples() map[string]float64 {
	s.t.Helper()
	samples := map[string]float64{}
	for line := range strings.Lines(string(s.must(http.StatusOK, http.MethodGet, "/metrics", "").body)) {
		if strings.HasPrefix(line, "#") {
			continue
		}
		i := strings.LastIndexByte(line, ' ')
		value, err := strconv.ParseFloat(strings.TrimSpace(line[i:]), 64)
		require.NoError(s.t, err, line)
		samples[line[:i]] = value
	}
	return samples
}

func TestMetrics(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{"mode":"fifo","policy":{"retry":{"baseDelay":"0s"}}}`)
	s.declare("s", `{"kind":"stream"}`)
	s.must(201, http.MethodPut, "/v1/streams/s/points/p", `{"from":"earliest"}`)
	s.publish("s", `{"payload":1},{"payload":2}`)
	s.publish("q", `{"routingKey":"dies","payload":1},{"routingKey":"a","payload":2},{"routingKey":"b","payload":3},{"routingKey":"c","payload":4,"delay":"1h"}`)
	taken := s.poll("q", 3)
	s.must(200, http.MethodPost, "/v1/queues/q/nack", `{"action":"deadLetter","receipts":`+receipts(taken[0])+`}`)
	s.must(200, http.MethodPost, "/v1/queues/q/nack", `{"receipts":`+receipts(taken[1])+`}`)
	again := s.poll("q", 1)
	s.must(200, http.MethodPost, "/v1/queues/q/ack", `{"receipts":`+receipts(again...)+`}`)
	s.publish("q", `{"routingKey":"d","payload":5}`)
	s.must(404, http.MethodGet, "/nowhere", "")
	s.must(404, http.MethodGet, "/v1/channels/nope", "")

	s.declare("x", `{"kind":"exchange","type":"fanout"}`)
	last := s.publish("x", `{"payload":1}`)
	s.must(200, http.MethodGet, "/v1/stats?wait=1m&minPosition="+last.String(), "")

	got := s.samples()
	require.Contains(t, got, `leat_queue_dead_lettered_total{queue="q",reason="expired"}`, "a counter exists before it first counts")
	for name, want := range map[string]float64{
		`leat_queue_messages_ready{queue="q"}`:                                                            1,
		`leat_queue_messages_delayed{queue="q"}`:                                                          1,
		`leat_queue_messages_unacked{queue="q"}`:                                                          1,
		`leat_queue_messages_dead_lettered{queue="q"}`:                                                    1,
		`leat_queue_open_circuits{queue="q"}`:                                                             1,
		`leat_stream_messages{stream="s"}`:                                                                2,
		`leat_stream_bytes{stream="s"}`:                                                                   2,
		`leat_stream_point_lag_messages{point="p",stream="s"}`:                                            2,
		`leat_projection_failed{projection="statistics"}`:                                                 0,
		`leat_database_up`:                                                                                1,
		`leat_queue_views_complete`:                                                                       1,
		`leat_log_settled_held_seconds`:                                                                   0,
		`leat_messages_received_total`:                                                                    8,
		`leat_queue_published_total{queue="q"}`:                                                           5,
		`leat_queue_delivered_total{queue="q"}`:                                                           4,
		`leat_queue_acked_total{queue="q"}`:                                                               1,
		`leat_queue_dead_lettered_total{queue="q",reason="rejected"}`:                                     1,
		`leat_queue_processing_duration_seconds_count{queue="q"}`:                                         1,
		`leat_queue_processing_duration_seconds_bucket{queue="q",le="2500"}`:                              1,
		`leat_stream_published_total{stream="s"}`:                                                         2,
		`leat_exchange_published_total{exchange="x"}`:                                                     1,
		`leat_messages_delivered_total`:                                                                   4,
		`leat_messages_redelivered_total`:                                                                 1,
		`leat_messages_acknowledged_total`:                                                                1,
		`leat_messages_nacked_total{action="deadLetter"}`:                                                 1,
		`leat_messages_nacked_total{action="retry"}`:                                                      1,
		`leat_http_request_duration_seconds_count{method="",route="",status="404"}`:                       1,
		`leat_http_request_duration_seconds_count{method="GET",route="/v1/channels/{name}",status="404"}`: 1,
	} {
		require.InDelta(t, want, got[name], 0, name)
	}
	for _, name := range []string{
		`leat_queue_oldest_ready_seconds{queue="q"}`, `leat_queue_oldest_unacked_seconds{queue="q"}`, `leat_stream_point_lag_seconds{point="p",stream="s"}`,
		`leat_queue_processing_duration_seconds_sum{queue="q"}`,
		`leat_log_last_position`, `leat_log_settled_position`, `go_goroutines`, `process_cpu_seconds_total`,
		`leat_commit_duration_seconds_count{work="publish"}`, `leat_commit_duration_seconds_count{work="consume"}`,
	} {
		require.Positive(t, got[name], name)
	}
}

// A transaction that has published, and stays open, shows in the metrics.
func TestMetricsOfHeldLog(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{}`)
	tx, err := s.pool.Begin(t.Context())
	require.NoError(t, err)
	defer func() { _ = tx.Rollback(context.WithoutCancel(t.Context())) }()
	_, err = tx.Exec(t.Context(), `select leat.publish('q', '1')`)
	require.NoError(t, err)
	got := s.samples()
	require.Positive(t, got["leat_log_settled_held_seconds"])
	require.Contains(t, got, "leat_database_horizon_held_seconds") // any value: other tests' sessions can also hold back vacuum
	require.Less(t, got["leat_log_settled_position"], got["leat_log_last_position"])
}

// However many queues there are, the number of metric series is bounded. Queues beyond the limit are aggregated into
// shared series.
func TestMetricsAreBounded(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("a", `{}`)
	s.publish("a", `{"payload":1}`)
	_, err := s.pool.Exec(t.Context(), `
		insert into leat.channels (name, kind, mode, lease, max_deliveries, retry_strategy, base_delay, max_delay, jitter,
			non_retryable, dead_letter_expired, dedup_window, priority_ageing, declared_at, epoch)
		select '0-' || n, c.kind, c.mode, c.lease, c.max_deliveries, c.retry_strategy, c.base_delay, c.max_delay, c.jitter,
			c.non_retryable, c.dead_letter_expired, c.dedup_window, c.priority_ageing, c.declared_at, c.epoch
		from leat.channels c, generate_series(1, $1) n`, httpapi.MaxLabels+1)
	require.NoError(t, err)
	last := "0-" + strconv.Itoa(httpapi.MaxLabels+1)
	s.publish(last, `{"payload":1},{"payload":2}`)
	s.publish("0-"+strconv.Itoa(httpapi.MaxLabels), `{"payload":1}`)
	got := s.samples()
	require.InDelta(t, 1, got[`leat_queue_messages_ready{queue="a"}`], 0)
	require.InDelta(t, 3, got[`leat_queue_messages_ready{queue="(others)"}`], 0)
	require.Positive(t, got[`leat_queue_oldest_ready_seconds{queue="(others)"}`])
	require.NotContains(t, got, `leat_queue_messages_ready{queue="`+last+`"}`)
}

// Scrapes in quick succession share one database reading. Readings that stay slow are cached for longer, unless they find
// the database down.
func TestScrapesShareReadings(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var (
			readings = 0
			takes    = time.Millisecond
			up       = true
			gauges   = httpapi.NewGauges(func(context.Context) ([]prometheus.Metric, bool) {
				readings++
				<-time.After(takes)
				return nil, up
			})
			after = func(pause time.Duration) int {
				<-time.After(pause)
				gauges.Collect(nil)
				return readings
			}
		)
		require.Equal(t, 1, after(0))
		require.Equal(t, 1, after(4*time.Second))
		takes = time.Second
		require.Equal(t, 2, after(2*time.Second))
		require.Equal(t, 3, after(6*time.Second), "one slow reading is no reason to back off")
		require.Equal(t, 3, after(19*time.Second))
		up = false
		require.Equal(t, 4, after(2*time.Second))
		require.Equal(t, 5, after(6*time.Second))
		require.Equal(t, 6, after(6*time.Second))
	})
}

func TestMetricsOfStreamDeliveries(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream"}`)
	s.declare("unread", `{"kind":"stream"}`)
	s.publish("s", `{"payload":1},{"payload":2},{"payload":3}`)
	for range 2 {
		l := faked{site: s}.open("/v1/streams/s/subscribe?from=earliest", "")
		for line := ""; !strings.Contains(line, `"payload":3`); {
			line = l.line()
		}
		require.NoError(t, l.response.Body.Close())
	}
	require.Subset(t, s.samples(), map[string]float64{
		`leat_stream_delivered_total{stream="s"}`: 6, `leat_stream_delivered_total{stream="unread"}`: 0, `leat_stream_messages_delivered_total`: 6,
	})
}

// The metrics also count messages removed by expiry or retention.
func TestMetricsOfExpiryAndRetention(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{"policy":{"deadLetterExpired":true,"deadLetterRetention":"1s"}}`)
	s.declare("s", `{"kind":"stream","policy":{"retention":{"messages":1}}}`)
	s.publish("s", `{"payload":1},{"payload":2},{"payload":3},{"payload":4}`)
	s.publish("q", `{"payload":1,"ttl":"1ms"},{"payload":2,"ttl":"1ms"}`)
	s.runTask("streams")
	require.Eventually(t, func() (purged bool) {
		s.runTask("sweep")
		err := s.pool.QueryRow(t.Context(), `select exists (select from leat.events where kind = 'message.purged')`).Scan(&purged)
		return err == nil && purged
	}, time.Minute, 50*time.Millisecond)
	s.must(200, http.MethodGet, "/v1/stats?wait=1m&minPosition="+s.publish("s", `{"payload":5}`).String(), "")
	got := s.samples()
	for name, want := range map[string]float64{
		`leat_queue_expired_total{queue="q"}`:                        2,
		`leat_queue_dead_lettered_total{queue="q",reason="expired"}`: 2,
		`leat_queue_retention_removed_total{queue="q"}`:              2,
		`leat_stream_retention_removed_total{stream="s"}`:            3,
	} {
		require.InDelta(t, want, got[name], 0, name)
	}
}
