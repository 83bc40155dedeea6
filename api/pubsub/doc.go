// Package pubsub connects Watermill applications with Leat. It implements message.Publisher and
// message.Subscriber with the Go client. It also has an inbox for handlers that change a
// PostgreSQL database. docs/guides/watermill.md shows how to set it up.
//
// # Topics
//
//	Kind      | a topic is | a group is                  | a subscriber without a group
//	Queues    | a queue    | all subscribers             | shares the messages with the others
//	Exchanges | an exchange| a queue linked to the topic | is refused
//	Streams   | a stream   | a replication point         | reads all messages, and stores no position
//
// The names of topics follow the rules for channels. The publishers and subscribers of a topic need the same Topics. They
// declare missing channels, and use existing channels without changes (TestDeclarations). So
// declare a channel beforehand if it needs other settings: an exchange with other links
// (TestGroupsOfExchanges), a queue with another policy, or a stream with a retention.
//
// A group of an exchange gets the messages that are published after its declaration.
// SubscribeInitialize or the first Subscribe declares the group. In a stream, a new group
// begins at the earliest message, unless From has another value, and so does a subscriber
// without a group. The members of a group share a stream by routing key. If the messages have
// no routing key, one member gets all of them, and the others are idle (TestGroupsOfStreams).
//
// # Guarantees
//
//   - The package passes Watermill's universal test suite for all kinds (TestSuite_Long), and its
//     stress variant (TestSuiteUnderStress). CI runs the suite with fewer messages and
//     subscribers. make test-full runs both completely, and restarts the broker meanwhile.
//
//   - Watermill's own middleware and components have the same effect as on its in-memory
//     transport (TestStockMiddleware_Long, TestStockComponents_Long). The guide lists the differences.
//
//   - Publish returns after the messages are stored: all messages of a call or none, in their
//     order (TestPublishInOrder, TestBadMessages).
//
//   - UUID, metadata and payload do not change (TestExactBytes). Subscribers can also read
//     messages from other clients, and FromContext returns the Leat message for each of them
//     (TestForeignMessages).
//
//   - Each message is delivered at least once. A nacked message comes again. In a queue, this
//     follows the retry policy, and other messages do not wait. In a stream, it happens after
//     NackDelay, and later messages wait. After Close, handlers may still ack their messages
//     (TestCloseWaitsForAcks). A nack counts no attempt once the context passed to Subscribe
//     has ended, as it does when a router stops (TestStopCountsNoAttempt).
//
//   - Streams deliver messages in the order of their commits. FIFO queues do so for each
//     routing key. Other queues deliver messages to a single subscriber in the order of their
//     publishes, except for nacked messages.
//
//   - Delays of Watermill's delay component work in queues, and only once for each message
//     (TestDelays). Streams refuse them, except that they store a poisoned message at once.
//
//   - The context of a message has the values of the subscription's context. It ends after the
//     ack or nack, with the subscription's context, and after Close (TestContexts).
//
//   - The metadata CausedByHeader names the causes of a message, and shows those of a received one.
//     With AutoCause, the context of a received message names it as the cause (TestCauses).
//
//   - With an inbox, the database changes of each message happen exactly once
//     (TestInboxExactlyOnce).
//
// # Failure handling
//
// After a lost connection, the client connects again, and messages without an ack come again.
// Publish repeats a request for RetryFor, with dedup IDs that store its messages once. After a
// *client.UnansweredError, the messages may be stored or not, and another Publish may store
// them twice. DefaultMarshaler.Deduplicate prevents this by using the UUID as dedupId
// (TestDeduplicate). If a subscription cannot continue, for example because its queue was
// deleted, its channel is closed, and the logger gets the error (TestSubscriptionEnds).
//
// In a queue, a message becomes a dead letter after 1,000 nacks (the default of declared
// queues), or if it cannot be unmarshalled (TestUnreadableMessages). A stream has no dead
// letters, so its group waits. The middleware RecordErrors stores a handler's error with its
// nack in a queue, and SubscriberConfig.MaxNackDelay makes a stream back off. An erased
// message is skipped, so it cannot block a stream (TestErasedMessages).
//
// # What it does not do
//
// A handler may keep a message without an ack or nack as long as its subscriber exists.
// Watermill's Timeout middleware can bound this time. Publish does not take part in a
// transaction of the application. For that, pass a marshaled message to pgtx.Publish
// (TestPublishInTransaction), or let a relay move the rows of Watermill's SQL publisher.
//
// Reading order: topics.go; publisher.go, marshaler.go, metadata.go, causes.go; subscriber.go,
// subscription.go; inbox.go.
package pubsub
