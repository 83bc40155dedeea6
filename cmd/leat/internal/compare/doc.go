// Package compare holds make compare, which measures Leat against RabbitMQ, NATS JetStream, Message DB and its last
// release, and writes the results into the performance page. It also holds make sustained and make peak. README.md
// describes all three.
package compare
