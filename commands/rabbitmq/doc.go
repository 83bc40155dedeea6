// Package rabbitmq translates RabbitMQ's model into channels and links.
//
// The AMQP listener, the import of definitions and the planner of configurations all use it, so an imported queue
// equals a declared one (TestImportedQueueEqualsDeclared in api/amqp). A declaration with an invalid argument is
// rejected; an import reports it. docs/guides/rabbitmq.md describes the mapping.
//
// This package is not part of Leat's public API, and may change in any release.
//
// # Names
//
// A channel gets the plain name of its Address, such as shop.orders, unless another address holds that name. Then it
// gets a qualified one (TestAddressesNeverCollide). Deleted channels and awaited fallbacks keep holding their names, so
// a name that a connection has cached is not given to a client of another virtual host.
//
// # Policies
//
// A channel stores its arguments as declared, and the settings that result from them and its policy. Settings are
// computed at the declaration and when a policy changes, so policies cost nothing per message. The rules are RabbitMQ's:
//
//   - Only the matching policy with the highest priority applies. It does not match a queue whose type lacks one of its
//     keys, such as delivery-limit for classic queues.
//   - Between an argument and a policy, the lower number wins, and otherwise the argument. The policy wins in streams, and
//     for a quorum queue's overflow.
//
// # Unusual channels
//
// A channel records its virtual host in amqp.vhost. One declared over HTTP has none until a configuration or an import
// assigns it. Until then, it:
//
//   - can be named from every virtual host whose prefix it has;
//   - falls under the permissions of the longest such virtual host that is declared. Users of the others are refused, unless
//     they have configure, publish and consume on the channel;
//   - ignores policies;
//   - merges bindings that differ only by key.
//
// Characters that a channel name cannot have are percent-encoded: the queue a<TAB>b of / is a%09b.@queue-escaped.
//
// Reading order: names.go, queues.go, arguments.go, vhost.go, policy.go, then definitions.go, import.go and export.go.
package rabbitmq
