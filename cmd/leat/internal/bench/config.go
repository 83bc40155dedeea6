// Package bench generates the load of leat bench and of make compare, and measures its throughput and latency.
package bench

import "time"

// The subcommands of leat bench.
const (
	Publish = "publish"
	Consume = "consume"
	Both    = "both"
	Latency = "latency"
	Stream  = "stream"
)

// Config describes the load.
type Config struct {
	Subcommand     string        // name of the subcommand
	Workers        int           // number of publishers, of consumers, or of each
	BatchSize      int           // messages per request
	PayloadSize    int           // payload size in bytes
	MessageCount   int           // messages to publish; 0 is no limit
	Duration       time.Duration // time limit of the run; 0 is no limit
	Rate           int           // messages published per second; 0 is no limit
	PushConsumers  bool          // consume by WebSocket
	PayloadOnly    bool          // messages have only a payload
	Subscribers    int           // number of stream subscribers
	KeyCount       int           // number of routing keys, used round-robin; 0 is none
	Prefetch       int           // prefetch limit of a push consumer; 0 derives it from batch
	CommitToPoints bool          // each subscriber commits to a replication point
}

// The limits of a Config.
const (
	MinPayloadSize  = 32 // large enough for the publish timestamp
	MaxPayloadSize  = 1 << 20
	MaxWorkers      = 256 // the size of the client's connection pool
	MaxBatch        = 1000
	MaxRequestBytes = 16 << 20
	MaxSubscribers  = 1000
)
