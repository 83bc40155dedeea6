// Package rabbitmq translates RabbitMQ's queues, exchanges and bindings into channels and links.
//
// The AMQP listener and the import of a definitions file both use it, so an imported queue equals the one
// that a client declares (TestImportedQueueEqualsDeclared in api/amqp). A declaration with an invalid
// argument is rejected; an import omits the argument and reports it.
//
// An import merges RabbitMQ's policies into the queues that they match. Users keep their permissions but not
// their passwords.
//
// Reading order: names.go, arguments.go, then the import: definitions.go, queues.go, users.go.
package rabbitmq
