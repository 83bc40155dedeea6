package httpapi

import (
	"context"

	"github.com/gin-gonic/gin"
	"github.com/prometheus/client_golang/prometheus"

	"leat/api/access"
)

// MaxLabels is how many queues have metrics of their own.
const MaxLabels = maxSeriesPerMetric

// GinRoutes returns the routes that gin really has.
func GinRoutes() gin.RoutesInfo { return (&server{}).newRouter().Routes() }

// NewGauges returns a Prometheus collector that gets its metrics from the given function.
func NewGauges(read func(context.Context) ([]prometheus.Metric, bool)) prometheus.Collector {
	return &gaugeCollector{read: read}
}

// Needs returns the right that each route needs, by method and path.
func Needs() map[string]access.Right {
	needs := map[string]access.Right{}
	for _, r := range (&server{}).routes() {
		needs[r.method+" "+r.path] = r.requiredRight
	}
	return needs
}
