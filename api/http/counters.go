package httpapi

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"leat/commands"
	"leat/eventstore"
	"leat/queries"
)

// deathReasons are the reasons of dead letters. Each has a series from the start, because rate() misses the first sample.
var deathReasons = [...]string{"rejected", "non_retryable", "retries_exhausted", "expired", "queue_full", "circuit_open"}

// processingBuckets are the histogram buckets of processing time, in seconds. Each must also be a bucket bound of
// queries.Totals.
var processingBuckets = [...]float64{.005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 25, 100, 500, 2500}

// Indexes into tally, the array of a channel's counter values.
const (
	tallyPublished = iota
	tallyDelivered
	tallyAcked
	tallyExpired
	tallyRemoved
	tallyProcessed
	tallySeconds
	tallyDeaths                                    // first of the dead-letter counters, one per entry of deathReasons
	tallyBuckets = tallyDeaths + len(deathReasons) // first of the processing-time histogram buckets
)

// tally has the values of all series of a channel.
type tally [tallyBuckets + len(processingBuckets)]float64

func tallyOf(c *queries.ChannelStatus, t queries.Totals) tally {
	n := tally{
		tallyPublished: float64(t.Published), tallyDelivered: float64(t.Delivered), tallyAcked: float64(t.Acked), tallyExpired: float64(t.Expired),
		tallyRemoved: float64(t.Outlived) + float64(c.Stream.First), tallySeconds: t.ProcessingSeconds,
	}
	for i, reason := range deathReasons {
		n[tallyDeaths+i] = float64(t.DeadLettered[reason])
	}
	for bound, count := range t.Processed {
		n[tallyProcessed] += float64(count)
		for i, bucket := range processingBuckets {
			if bound.Milliseconds() <= int64(bucket*1000) {
				n[tallyBuckets+i] += float64(count)
			}
		}
	}
	return n
}

// addStreamDeliveries completes the totals with this broker's own counts, because the log does not record deliveries
// from streams.
func (s *server) addStreamDeliveries(channels []queries.ChannelStatus, totals map[eventstore.ChannelID]queries.Totals) {
	for i := range channels {
		if c := &channels[i]; c.Kind == commands.Stream && s.Delivered != nil {
			t := totals[c.ID]
			t.Delivered = s.Delivered(c.ID)
			totals[c.ID] = t
		}
	}
}

// addGrowth adds the difference between two readings, unless a rebuild of the statistics has lowered a value.
func (n *tally) addGrowth(before, now *tally) {
	sum := *n
	for i := range sum {
		if now[i] < before[i] {
			return
		}
		sum[i] += now[i] - before[i]
	}
	*n = sum
}

// counter is a per-channel metric for one kind of channel. The kind is also the name of its label.
type counter struct {
	desc       *prometheus.Desc
	tallyIndex int
}

func newCounter(kind, name, help string, place int) counter {
	return counter{prometheus.NewDesc("leat_"+kind+"_"+name+"_total", help, []string{kind}, nil), place}
}

var (
	countersOf = map[string][]counter{
		commands.Queue: {
			newCounter(commands.Queue, "published", "Messages that were published or routed to the queue.", tallyPublished),
			newCounter(commands.Queue, "delivered", "Deliveries from the queue, including redeliveries.", tallyDelivered),
			newCounter(commands.Queue, "acked", "Messages of the queue that were acked.", tallyAcked),
			newCounter(commands.Queue, "expired", "Messages whose TTL expired, including those that then became dead letters.", tallyExpired),
			newCounter(commands.Queue, "retention_removed", "Dead letters that deadLetterRetention has removed.", tallyRemoved),
		},
		commands.Stream: {
			newCounter(commands.Stream, "published", "Messages that were published or routed to the stream.", tallyPublished),
			newCounter(commands.Stream, "delivered", "Messages of the stream that this broker's subscribers got.", tallyDelivered),
			newCounter(commands.Stream, "retention_removed", "Messages that retention has removed from the stream.", tallyRemoved),
		},
		commands.Exchange: {newCounter(commands.Exchange, "published", "Messages that were published to the exchange.", tallyPublished)},
	}
	deathsDesc     = prometheus.NewDesc("leat_queue_dead_lettered_total", "Messages that became dead letters.", []string{commands.Queue, "reason"}, nil)
	processingDesc = prometheus.NewDesc("leat_queue_processing_duration_seconds",
		"Time from a delivery to its ack, including the wait in the consumer's prefetch buffer.", []string{commands.Queue}, nil)
)

// counters turns channel totals into metrics. It is not safe for concurrent use.
//
// Channels beyond the cardinality limit share one series. A plain sum would fall when one of them is deleted or gets
// its own label, which Prometheus would take for a counter reset. So the series adds up how much each has grown since
// the broker started.
type counters struct {
	started        time.Time
	previousTotals map[eventstore.ChannelID]tally // previous totals of the channels beyond the cardinality limit
	overflowTotals map[string]*tally              // sums for the channels beyond the cardinality limit, by channel kind
}

func newCounters() *counters {
	return &counters{started: time.Now(), overflowTotals: map[string]*tally{commands.Queue: {}, commands.Stream: {}, commands.Exchange: {}}}
}

// metrics returns the Prometheus counters of the channels, which must be sorted by id.
func (k *counters) metrics(channels []queries.ChannelStatus, totals map[eventstore.ChannelID]queries.Totals) (list []prometheus.Metric) {
	count, beyond := map[string]int{}, map[eventstore.ChannelID]tally{}
	for i := range channels {
		c := &channels[i]
		now := tallyOf(c, totals[c.ID])
		if count[c.Kind]++; count[c.Kind] <= maxLabels {
			list = now.appendMetrics(list, c.Kind, c.Name)
			continue
		}
		if before, known := k.previousTotals[c.ID]; known || c.DeclaredAt.After(k.started) {
			k.overflowTotals[c.Kind].addGrowth(&before, &now)
		}
		beyond[c.ID] = now
	}
	k.previousTotals = beyond
	for kind, rest := range k.overflowTotals {
		if count[kind] > maxLabels {
			list = rest.appendMetrics(list, kind, overflowLabel)
		}
	}
	return list
}

func (n *tally) appendMetrics(list []prometheus.Metric, kind, name string) []prometheus.Metric {
	for _, c := range countersOf[kind] {
		list = append(list, prometheus.MustNewConstMetric(c.desc, prometheus.CounterValue, n[c.tallyIndex], name))
	}
	if kind != commands.Queue {
		return list
	}
	for i, reason := range deathReasons {
		list = append(list, prometheus.MustNewConstMetric(deathsDesc, prometheus.CounterValue, n[tallyDeaths+i], name, reason))
	}
	buckets := make(map[float64]uint64, len(processingBuckets))
	for i, bucket := range processingBuckets {
		buckets[bucket] = uint64(n[tallyBuckets+i])
	}
	return append(list, prometheus.MustNewConstHistogram(processingDesc, uint64(n[tallyProcessed]), n[tallySeconds], buckets, name))
}
