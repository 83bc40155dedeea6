package cli

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"leat/cmd/leat/internal/bench"
)

func benchCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "bench",
		Short: "Benchmark a broker's throughput and latency",
		Long: "Put load on a broker with the Go client, by HTTP and WebSockets, and measure throughput and latency.\n" +
			"Each message has one of 10,000 routing keys, two headers and a dedup id.\n\n" +
			"It uses the broker at --url. If none is given and none is running, it starts one in this process, with\n" +
			"an embedded PostgreSQL in a temporary folder (TMPDIR), and removes both at the end. Choose a folder on a\n" +
			"real disk: in memory, syncing costs nothing.\n\n" +
			"Each run declares a channel leat-bench-… and deletes it at the end, also after Ctrl-C. The log keeps\n" +
			"the events of these messages, as it keeps all others.",
	}
	cmd.AddCommand(
		benchSubcommand(c, bench.Publish, "Publish into a queue", "The latency is the time from a request to its response."),
		benchSubcommand(c, bench.Consume, "Consume messages from a full queue",
			"It publishes --count messages first, and then measures how fast they are polled and acked.\n"+
				"The latency is the time from a poll to the response of its ack; with --push there is none."),
		benchSubcommand(c, bench.Both, "Publish and consume at the same time",
			"--workers publish and as many consume. Publishers wait while 1,000 messages, or two requests of each\n"+
				"publisher, are not consumed. The latency of consumers is the time from the publish to the delivery."),
		benchSubcommand(c, bench.Latency, "Measure the time from publish to delivery at a steady rate",
			"Consumers take messages by WebSocket. The time counts from when a message was due to be published,\n"+
				"so it includes delays of the publisher."),
		benchSubcommand(c, bench.Stream, "Publish into a stream that has many subscribers",
			"Each subscriber gets all messages, and consumer throughput counts all of these deliveries.\n"+
				"The latency of consumers is the time from the publish to the delivery."),
	)
	return cmd
}

func benchSubcommand(c *cli, work, short, long string) *cobra.Command {
	cmd := &cobra.Command{Use: work, Short: short, Long: short + ".\n\n" + long}
	config := bench.Config{Subcommand: work, BatchSize: 1, PushConsumers: work == bench.Latency}
	flags := cmd.Flags()
	flags.IntVarP(&config.Workers, "workers", "w", 8, fmt.Sprintf("concurrent publishers or consumers, 1 to %d", bench.MaxWorkers))
	flags.IntVarP(&config.PayloadSize, "size", "s", 256, fmt.Sprintf("bytes of a payload, %d to %d", bench.MinPayloadSize, bench.MaxPayloadSize))
	flags.BoolVar(&config.PayloadOnly, "bare", false, "send only a payload: no routing key, headers or dedup id")
	if work == bench.Consume {
		flags.IntVarP(&config.MessageCount, "count", "n", 20_000, "messages to consume")
		flags.DurationVarP(&config.Duration, "duration", "d", 0, "end after this time, even if messages are left")
	} else {
		flags.IntVarP(&config.MessageCount, "count", "n", 0, "publish this many messages")
		flags.DurationVarP(&config.Duration, "duration", "d", 0, "publish for this time (default 5s without --count)")
		rate := 0
		if work == bench.Latency {
			rate = 200
		}
		flags.IntVarP(&config.Rate, "rate", "r", rate, "publish at most this many messages per second")
	}
	if work != bench.Latency {
		flags.IntVarP(&config.BatchSize, "batch", "b", 1, fmt.Sprintf("messages in a request, 1 to %d", bench.MaxBatch))
	}
	if work == bench.Consume || work == bench.Both {
		flags.BoolVar(&config.PushConsumers, "push", false, "consume by WebSocket instead of polls; each consumer holds up to --batch messages, and at least 20")
	}
	if work == bench.Stream {
		flags.IntVar(&config.Subscribers, "subscribers", 10, fmt.Sprintf("subscribers, 1 to %d", bench.MaxSubscribers))
	}
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if err := checkBenchConfig(cmd, &config); err != nil {
			return err
		}
		return c.bench(cmd, config)
	}
	return cmd
}

func checkBenchConfig(cmd *cobra.Command, b *bench.Config) error {
	changed := cmd.Flags().Changed
	switch {
	case b.Workers < 1 || b.Workers > bench.MaxWorkers:
		return usageErrorf(cmd, "--workers must be from 1 to %d", bench.MaxWorkers)
	case b.BatchSize < 1 || b.BatchSize > bench.MaxBatch:
		return usageErrorf(cmd, "--batch must be from 1 to %d", bench.MaxBatch)
	case b.PayloadSize < bench.MinPayloadSize || b.PayloadSize > bench.MaxPayloadSize:
		return usageErrorf(cmd, "--size must be from %d to %d", bench.MinPayloadSize, bench.MaxPayloadSize)
	case b.BatchSize*b.PayloadSize > bench.MaxRequestBytes:
		return usageErrorf(cmd, "--batch times --size must be at most %d bytes", bench.MaxRequestBytes)
	case changed("count") && b.MessageCount < 1:
		return usageErrorf(cmd, "--count must be at least 1")
	case changed("duration") && b.Duration <= 0:
		return usageErrorf(cmd, "--duration must be more than 0")
	case changed("rate") && b.Rate < 1:
		return usageErrorf(cmd, "--rate must be at least 1")
	case b.Subcommand == bench.Stream && (b.Subscribers < 1 || b.Subscribers > bench.MaxSubscribers):
		return usageErrorf(cmd, "--subscribers must be from 1 to %d", bench.MaxSubscribers)
	}
	if b.MessageCount == 0 && b.Duration == 0 {
		b.Duration = 5 * time.Second
	}
	return nil
}

// bench finds a broker, or starts one, and measures it.
func (c *cli) bench(cmd *cobra.Command, config bench.Config) (err error) {
	ctx := cmd.Context()
	own, stop, err := c.brokerToBench(cmd)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stop()) }()
	broker, err := c.newClient()
	if err != nil {
		return err
	}
	defer broker.Close()
	l := bench.NewRun(config, broker)
	l.ShowProgress = pollProgress
	if err := l.Measure(ctx); err != nil {
		return err
	}
	report := benchReport{
		Broker: withoutPassword(c.url), Started: own, Work: config.Subcommand,
		Workers: config.Workers, Batch: config.BatchSize, Size: config.PayloadSize, Sides: l.Stats(),
	}
	if err := c.printer(cmd).show(report, report.writeTable); err != nil {
		return err
	}
	if ctx.Err() != nil {
		return context.Cause(ctx) // the results up to the interruption are still valid
	}
	return l.FailedRequestsError()
}

// benchReport is the result of a measurement.
type benchReport struct {
	Broker  string        `json:"broker"`
	Started bool          `json:"started"` // whether this command has started the broker
	Work    string        `json:"work"`
	Workers int           `json:"workers"`
	Batch   int           `json:"batch"`
	Size    int           `json:"size"`
	Sides   []bench.Stats `json:"sides"`
}

func (r benchReport) writeTable(t *table) {
	t.row(fmt.Sprintf("%s, %d workers, batches of %d, payloads of %d bytes", r.Broker, r.Workers, r.Batch, r.Size))
	t.row()
	t.row("SIDE", "MESSAGES", "PER SECOND", "MB/S", "P50", "P90", "P99", "MAX", "LATENCY FROM", "ERRORS")
	for _, f := range r.Sides {
		l := f.Latency
		t.row(f.Side, f.Messages, fmt.Sprintf("%.0f", f.PerSecond), fmt.Sprintf("%.1f", f.MegabytesPerSecond),
			percentileText(l, l.P50), percentileText(l, l.P90), percentileText(l, l.P99), percentileText(l, l.Max), textOrDash(f.LatencyFrom), f.Errors)
	}
}
