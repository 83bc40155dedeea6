package httpapi

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/queries"
)

// deadLetterReasons are the reasons of dead letters. Each has a series from the start, because rate() misses the first sample.
var deadLetterReasons = [...]string{"rejected", "non_retryable", "retries_exhausted", "expired", "queue_full", "circuit_open"}

// processingBuckets are the histogram buckets of processing time, in seconds. Each must also be a bucket bound of
// queries.Totals.
var processingBuckets = [...]float64{.005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 25, 100, 500, 2500}

// Indexes into tally, the array of a channel's counter values.
const (
	indexPublished = iota
	indexDelivered
	indexAcked
	indexFailed
	indexExpired
	indexRemoved
	indexProcessed
	indexProcessingSeconds
	indexFirstDeadLetter                                                 // first of the dead-letter counters, one per entry of deadLetterReasons
	indexFirstBucket     = indexFirstDeadLetter + len(deadLetterReasons) // first of the processing-time histogram buckets
)

// counterValues has the values of all series of a channel.
type counterValues [indexFirstBucket + len(processingBuckets)]float64

func counterValuesOf(c *queries.ChannelStatus, t queries.Totals) counterValues {
	n := counterValues{
		indexPublished: float64(t.Published), indexDelivered: float64(t.Delivered), indexAcked: float64(t.Acked), indexExpired: float64(t.Expired),
		indexFailed: float64(t.Failed), indexRemoved: float64(t.Outlived) + float64(c.Stream.First), indexProcessingSeconds: t.ProcessingSeconds,
	}
	for i, reason := range deadLetterReasons {
		n[indexFirstDeadLetter+i] = float64(t.DeadLettered[reason])
	}
	for bound, count := range t.Processed {
		n[indexProcessed] += float64(count)
		for i, bucket := range processingBuckets {
			if bound.Milliseconds() <= int64(bucket*1000) {
				n[indexFirstBucket+i] += float64(count)
			}
		}
	}
	return n
}

// addStreamDeliveries completes the totals with this broker's own counts, because the log does not record deliveries
// from streams.
func (s *server) addStreamDeliveries(channels []queries.ChannelStatus, totals map[domain.ChannelID]queries.Totals) {
	for i := range channels {
		if c := &channels[i]; c.Kind == spec.Stream && s.Delivered != nil {
			t := totals[c.ID]
			t.Delivered = s.Delivered(c.ID)
			totals[c.ID] = t
		}
	}
}

// addIncrease adds the difference between two readings, unless a rebuild of the statistics has lowered a value.
func (n *counterValues) addIncrease(before, now *counterValues) {
	sum := *n
	for i := range sum {
		if now[i] < before[i] {
			return
		}
		sum[i] += now[i] - before[i]
	}
	*n = sum
}

// channelCounterDesc is a per-channel metric for one kind of channel. The kind is also the name of its label.
type channelCounterDesc struct {
	desc       *prometheus.Desc
	valueIndex int
}

func newCounterDesc(kind, name, help string, place int) channelCounterDesc {
	return channelCounterDesc{prometheus.NewDesc("leat_"+kind+"_"+name+"_total", help, []string{kind}, nil), place}
}

var (
	countersByChannelKind = map[string][]channelCounterDesc{
		spec.Queue: {
			newCounterDesc(spec.Queue, "published", "Messages that were published or routed to the queue.", indexPublished),
			newCounterDesc(spec.Queue, "delivered", "Deliveries from the queue, including redeliveries.", indexDelivered),
			newCounterDesc(spec.Queue, "acked", "Messages of the queue that were acked.", indexAcked),
			newCounterDesc(spec.Queue, "failed_attempts", "Attempts that ended with a retry, an expired lease or a dead letter.", indexFailed),
			newCounterDesc(spec.Queue, "expired", "Messages whose TTL expired, including those that then became dead letters.", indexExpired),
			newCounterDesc(spec.Queue, "retention_removed", "Dead letters that deadLetterRetention has removed.", indexRemoved),
		},
		spec.Stream: {
			newCounterDesc(spec.Stream, "published", "Messages that were published or routed to the stream.", indexPublished),
			newCounterDesc(spec.Stream, "delivered", "Messages of the stream that this broker's subscribers got.", indexDelivered),
			newCounterDesc(spec.Stream, "retention_removed", "Messages that retention has removed from the stream.", indexRemoved),
		},
		spec.Exchange: {newCounterDesc(spec.Exchange, "published", "Messages that were published to the exchange.", indexPublished)},
	}
	deadLetteredDesc       = prometheus.NewDesc("leat_queue_dead_lettered_total", "Messages that became dead letters.", []string{spec.Queue, "reason"}, nil)
	processingDurationDesc = prometheus.NewDesc("leat_queue_processing_duration_seconds",
		"Time from a delivery to its ack, including the wait in the consumer's prefetch buffer.", []string{spec.Queue}, nil)
)

// channelCounters turns channel totals into metrics. It is not safe for concurrent use.
//
// Channels beyond the cardinality limit share one series. A plain sum would fall when one of them is deleted or gets
// its own label, which Prometheus would take for a counter reset. So the series adds up how much each has grown since
// the broker started.
type channelCounters struct {
	started        time.Time
	previousTotals map[domain.ChannelID]counterValues // previous totals of the channels beyond the cardinality limit
	overflowTotals map[string]*counterValues          // sums for the channels beyond the cardinality limit, by channel kind
}

func newChannelCounters() *channelCounters {
	return &channelCounters{started: time.Now(), overflowTotals: map[string]*counterValues{spec.Queue: {}, spec.Stream: {}, spec.Exchange: {}}}
}

// metrics returns the Prometheus counters of the channels, which must be sorted by id.
func (k *channelCounters) metrics(channels []queries.ChannelStatus, totals map[domain.ChannelID]queries.Totals) (list []prometheus.Metric) {
	count := map[string]int{}
	beyond := map[domain.ChannelID]counterValues{}
	for i := range channels {
		c := &channels[i]
		now := counterValuesOf(c, totals[c.ID])
		count[c.Kind]++
		if count[c.Kind] <= maxSeriesPerMetric {
			list = now.appendMetrics(list, c.Kind, c.Name)
			continue
		}
		if before, known := k.previousTotals[c.ID]; known || c.DeclaredAt.After(k.started) {
			k.overflowTotals[c.Kind].addIncrease(&before, &now)
		}
		beyond[c.ID] = now
	}
	k.previousTotals = beyond
	for kind, rest := range k.overflowTotals {
		if count[kind] > maxSeriesPerMetric {
			list = rest.appendMetrics(list, kind, overflowLabel)
		}
	}
	return list
}

func (n *counterValues) appendMetrics(list []prometheus.Metric, kind, name string) []prometheus.Metric {
	for _, c := range countersByChannelKind[kind] {
		list = append(list, prometheus.MustNewConstMetric(c.desc, prometheus.CounterValue, n[c.valueIndex], name))
	}
	if kind != spec.Queue {
		return list
	}
	for i, reason := range deadLetterReasons {
		list = append(list, prometheus.MustNewConstMetric(deadLetteredDesc, prometheus.CounterValue, n[indexFirstDeadLetter+i], name, reason))
	}
	buckets := make(map[float64]uint64, len(processingBuckets))
	for i, bucket := range processingBuckets {
		buckets[bucket] = uint64(n[indexFirstBucket+i])
	}
	return append(list, prometheus.MustNewConstHistogram(processingDurationDesc, uint64(n[indexProcessed]), n[indexProcessingSeconds], buckets, name))
}
