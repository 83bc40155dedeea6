package httpapi

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/queries"
)

// The shared counter of the queues beyond the cardinality limit never decreases, whatever happens to them.
func TestCounterOfOthersOnlyGrows(t *testing.T) {
	t.Parallel()
	k, totals := newChannelCounters(), map[domain.ChannelID]queries.Totals{}
	channels := make([]queries.ChannelStatus, maxSeriesPerMetric+3)
	for i := range channels {
		c := &channels[i]
		c.ID, c.Name, c.Kind = domain.ChannelID(i), fmt.Sprint("q", i), spec.Queue
		totals[c.ID] = queries.Totals{Acked: 10}
	}
	channels[maxSeriesPerMetric+2].DeclaredAt = k.started.Add(time.Second)
	acked := func() float64 {
		registry := prometheus.NewRegistry()
		registry.MustRegister(&gaugeCollector{read: func(context.Context) ([]prometheus.Metric, bool) { return k.metrics(channels, totals), true }})
		families, err := registry.Gather()
		require.NoError(t, err)
		require.Equal(t, "leat_queue_acked_total", families[0].GetName())
		require.Len(t, families[0].GetMetric(), maxSeriesPerMetric+1)
		first := families[0].GetMetric()[0]
		require.Equal(t, overflowLabel, first.GetLabel()[0].GetValue())
		return first.GetCounter().GetValue()
	}
	require.InDelta(t, 10, acked(), 0, "what came before the start of the broker does not count")
	totals[maxSeriesPerMetric+1] = queries.Totals{Acked: 15}
	require.InDelta(t, 15, acked(), 0)
	channels = channels[:maxSeriesPerMetric+2]
	require.InDelta(t, 15, acked(), 0, "one was deleted")
	channels = slices.Delete(channels, 0, 1)
	require.InDelta(t, 15, acked(), 0, "one has got its own label")
	totals[maxSeriesPerMetric+1] = queries.Totals{Acked: 2}
	require.InDelta(t, 15, acked(), 0, "the statistics were rebuilt")
	totals[maxSeriesPerMetric+1] = queries.Totals{Acked: 3}
	require.InDelta(t, 16, acked(), 0)
}
