package server

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/prometheus/client_golang/prometheus"

	"leat/api/internal/budget"
)

// collectors returns the Prometheus collectors for the broker components that the HTTP API does not cover.
func (b *broker) collectors(pool *pgxpool.Pool, config Config) []prometheus.Collector {
	gauge := func(name, help string, labels prometheus.Labels, value func() float64) prometheus.Collector {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help, ConstLabels: labels}, value)
	}
	counter := func(name, help string, value func() float64) prometheus.Collector {
		return prometheus.NewCounterFunc(prometheus.CounterOpts{Name: name, Help: help}, value)
	}
	const connections, about = "leat_database_connections", "Connections of this broker's pool, by state."
	return append([]prometheus.Collector{
		gauge("leat_build_info", "1, with the version of the broker.", prometheus.Labels{"version": config.Version}, func() float64 { return 1 }),
		counter("leat_stream_messages_delivered_total", "Messages of streams that subscribers got.",
			func() float64 { return float64(b.hub.Delivered()) }),
		gauge(connections, about, prometheus.Labels{"state": "busy"}, func() float64 { return float64(pool.Stat().AcquiredConns()) }),
		gauge(connections, about, prometheus.Labels{"state": "idle"}, func() float64 { return float64(pool.Stat().IdleConns()) }),
		gauge("leat_database_connections_max", "Maximum size of this broker's connection pool.", nil, func() float64 { return float64(pool.Stat().MaxConns()) }),
		counter("leat_database_connection_wait_seconds_total", "Time that requests have waited for a connection of the pool.",
			func() float64 { return pool.Stat().EmptyAcquireWaitTime().Seconds() }),
	}, b.commands.Metrics()...)
}

// serveMetrics serves GET /metrics, and nothing else, until ctx ends.
func (b *broker) serveMetrics(ctx context.Context, listener net.Listener) error {
	routes := http.NewServeMux()
	routes.Handle("GET /metrics", b.api.Metrics())
	server := b.newServer(routes)
	server.ReadTimeout = 10 * time.Second
	server.WriteTimeout = time.Minute
	defer context.AfterFunc(ctx, func() { _ = server.Close() })()
	b.logger.Info("metrics are served without credentials", "address", listener.Addr().String())
	if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("serve metrics: %w", err)
	}
	return nil
}

func inputBytesGauge(input *budget.Pool) prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "leat_input_bytes", Help: "Input that is being read or stored, as charged to --input-budget.",
	}, func() float64 { return float64(input.Used()) })
}
