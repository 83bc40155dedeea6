// Package rabbitmq translates RabbitMQ's model into channels and links.
//
// The AMQP listener, the import of definitions and the planner of configurations all use it, so an imported queue
// equals a declared one (TestImportedQueueEqualsDeclared in api/amqp). A declaration with an invalid argument is
// rejected; an import reports it. docs/guides/rabbitmq.md describes the mapping.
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
// computed at the declaration and when a policy changes, so policies cost nothing per message.
//
// Reading order: names.go, queues.go, arguments.go, vhost.go, policy.go, then definitions.go, import.go and export.go.
package rabbitmq
