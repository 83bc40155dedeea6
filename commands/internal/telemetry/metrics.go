// Package telemetry has the Prometheus metrics and the OpenTelemetry spans of commands.
package telemetry

import (
	"github.com/prometheus/client_golang/prometheus"
)

// Metrics counts the work of a Broker. All label values are resolved when it is made, so that
// counting costs some nanoseconds.
type Metrics struct {
	Received, Delivered, Redelivered, Acked prometheus.Counter
	Nacked                                  map[string]prometheus.Counter // keyed by nack action
	PublishCommits, ConsumeCommits          prometheus.Observer
	All                                     []prometheus.Collector
}

// NewMetrics returns a broker's metrics, with a counter for each nack action.
func NewMetrics(nackActions ...string) *Metrics {
	var (
		m       = &Metrics{Nacked: map[string]prometheus.Counter{}}
		counter = func(name, help string) prometheus.Counter {
			c := prometheus.NewCounter(prometheus.CounterOpts{Name: name, Help: help})
			m.All = append(m.All, c)
			return c
		}
		nacked = prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "leat_messages_nacked_total", Help: "Messages that consumers could not process, by the action that they asked for.",
		}, []string{"action"})
		commits = prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "leat_commit_duration_seconds", Buckets: prometheus.ExponentialBuckets(0.0005, 2, 15),
			Help: "Time of the transactions that publish, and of those that deliver and ack. Concurrent requests share a transaction.",
		}, []string{"work"})
	)
	m.Received = counter("leat_messages_received_total", "Messages that were published and stored. Copies through links do not count.")
	m.Delivered = counter("leat_messages_delivered_total", "Messages of queues that consumers got.")
	m.Redelivered = counter("leat_messages_redelivered_total", "Messages of queues that consumers got, and that were delivered before.")
	m.Acked = counter("leat_messages_acknowledged_total", "Messages that consumers acked.")
	for _, action := range nackActions {
		m.Nacked[action] = nacked.WithLabelValues(action)
	}
	m.PublishCommits = commits.WithLabelValues("publish")
	m.ConsumeCommits = commits.WithLabelValues("consume")
	m.All = append(m.All, nacked, commits)
	return m
}
