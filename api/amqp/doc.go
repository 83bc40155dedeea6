// Package amqp lets clients of RabbitMQ use Leat. It speaks AMQP 0-9-1 with the extensions of RabbitMQ.
// docs/guides/rabbitmq.md says what is supported, and what differs.
//
// It is a protocol adapter, not a second broker: queues, exchanges, bindings and messages are Leat's own. Only sessions
// are here, in memory: connections, channels, and deliveries that a client has not settled.
//
// # Guarantees
//
//   - A publish is confirmed after its commit. A queue gets the messages of a channel in order, whatever their exchanges.
//   - A delivery belongs to its client as long as the connection lives, because the broker extends its lease. Then it goes
//     back to its place in the queue, and the attempt counts.
//   - While the database is unavailable, publishes wait, and clients get connection.blockedOperations.
//   - A client that does not read does not block other clients.
//
// # How it works
//
// One goroutine reads the frames of a connection. It buffers publishes until no more input is waiting or the buffer is
// full, and then stores them in shared transactions (connection.go, flush). Settlements are stored in the background,
// in batches (settle.go). Every other method of a channel waits for them first. Each consumer has a goroutine that
// pushes messages. For fast clients it reads ahead (consume.go, push). Outgoing frames are coalesced too (output.go).
// An idle connection has one goroutine and small buffers.
//
// # Headers
//
// The header amqp-properties preserves types that JSON lacks, amqp-values has the form in which a headers exchange
// compares them, and amqp-flags records absent and empty properties. If a correction or an HTTP client changes, adds or
// removes a header, AMQP consumers get that change. The new value has a JSON type, and the other headers keep their
// AMQP types as long as amqp-properties is passed on.
//
// A program that republishes a delivery with all its headers also repeats leat-caused-by, and leat-log, which names
// the log of those IDs. So another Leat database keeps them as foreign causes. An ordinary header named leat-caused-by,
// set over HTTP or SQL, is not delivered.
//
// # Rare differences from RabbitMQ
//
//   - If the publishes of a channel alternate between exchanges that lead to the same queue, each switch costs a commit.
//   - x-consumer-timeout has no default. It closes a consumer's channel with 406, but after basic.get it only requeues the
//     message.
//   - An expiry or the end of a delay takes a transaction of its own, about 20 ms after the publish at the earliest. A TTL
//     or delay below 250 ms that a SQL caller sets on a message can be up to 250 ms late.
//   - Two bindings that differ only in arguments that do not affect routing are the same binding.
//   - if-empty also counts unacked and delayed messages. For if-unused and auto-delete, a queue is in use while it has a
//     mirror, or while another client holds one of its messages.
//   - A CC or BCC header that is not an array is ignored. RabbitMQ closes the channel.
//   - Connections cache exchanges. If you delete one and declare it again as internal, connections to other brokers can
//     still publish to it for about 10 s.
//   - On its first delivery from a quorum queue, a dead letter's x-delivery-count is the number of times that it was
//     rejected in quorum queues. RabbitMQ also counts the channels that closed while they held it.
//   - If a transaction both requeues a message and publishes to the same queue, a consumer that has room for both can get
//     them in either order. RabbitMQ delivers the new message first.
//   - The name of a virtual host has to be printable, without a space at either end. A routing key has to be UTF-8 without
//     NUL.
//   - When the input budget is used up, a publisher in a transaction cannot wait without risking a deadlock, so its channel
//     closes with 311 after 5 s.
//
// A headers exchange compares values as JSON. So these match, although they differ in RabbitMQ: equal timestamps, a
// decimal and its text, bytes and their base64 text, and lists or tables that differ only in the size of an integer or
// the order of fields. Bytes above 4 KiB do not match an equal string. Of a repeated name, the first value counts
// instead of the last. x-death and its relatives are added after routing, so they never match.
//
// Reading order: server.go, handshake.go, connection.go, channel.go, publish.go, order.go, message.go, consume.go,
// deliver.go, get.go, settle.go, queues.go, arguments.go, exchanges.go, stream.go, dead_letters.go, errors.go.
package amqp
