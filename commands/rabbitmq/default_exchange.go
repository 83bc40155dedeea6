package rabbitmq

// A default exchange is no channel, so metrics and alerts need names for it.
const (
	// DefaultExchange follows the prefix of the virtual host.
	DefaultExchange = "amq.default"
	// UnknownDefaultExchange stands for those of all virtual hosts that are not declared, and have no queue or exchange.
	UnknownDefaultExchange = "(unknown)"
)
