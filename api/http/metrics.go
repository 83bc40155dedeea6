package httpapi

import (
	"log/slog"
	"net/http"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	dto "github.com/prometheus/client_model/go"
)

var metricsDoc = operation{
	id: "getMetrics", summary: "Get Prometheus metrics", highTraffic: true,
	description: "The role monitor gets all metrics. Other users get those of the channels that they see, and one without any permission is refused.",
	responses:   []responseSpec{{http.StatusOK, "The metrics, in a text format of Prometheus.", nil, "text/plain"}},
}

// metrics has what the server measures itself, and the handler for all metrics.
type metrics struct {
	requestDuration *prometheus.HistogramVec
	counters        *channelCounters
	gauges          *gaugeCollector
	handler         http.Handler
	vhostByChannel  atomic.Pointer[map[string]string] // virtual host by channel, as of the last reading of the gauges
}

// Metrics returns the handler of GET /metrics alone. It asks for no credentials.
func (h *Handler) Metrics() http.Handler {
	s := h.server
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if err := s.Access.CheckForwarded(r); err != nil {
			s.respondWithError(&call{w: w, r: r}, err)
			return
		}
		s.metrics.handler.ServeHTTP(w, r)
	})
}

func (s *server) newMetrics() *metrics {
	requests := prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name: "leat_http_request_duration_seconds", Buckets: []float64{.001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 60},
		Help: "Request latency, including long polling. Excludes WebSockets and subscriptions.",
	}, []string{"method", "route", "status"})
	gauges := &gaugeCollector{read: s.readGauges}
	s.Metrics.MustRegister(requests, gauges, collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return &metrics{requestDuration: requests, counters: newChannelCounters(), gauges: gauges, handler: promhttp.HandlerFor(s.Metrics, promhttp.HandlerOpts{
		ErrorLog: slog.NewLogLogger(s.Logger.Handler(), slog.LevelWarn), ErrorHandling: promhttp.ContinueOnError,
	})}
}

func (s *server) getMetrics(c *call) error {
	all, err := s.Access.SeesAllMetrics(c.identity)
	if err != nil {
		return err
	}
	handler := s.metrics.handler
	if !all {
		handler = promhttp.HandlerFor(prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) {
			families, err := s.Metrics.Gather()
			return s.visibleMetrics(c, families), err
		}), promhttp.HandlerOpts{ErrorHandling: promhttp.ContinueOnError})
	}
	handler.ServeHTTP(c.w, c.r)
	return nil
}

// observeRequest records the metrics of a completed request. It labels by route, because raw paths have unbounded
// cardinality.
func (m *metrics) observeRequest(info *requestInfo, status int, took time.Duration) {
	m.requestDuration.WithLabelValues(info.method, info.route, strconv.Itoa(status)).Observe(took.Seconds())
}
