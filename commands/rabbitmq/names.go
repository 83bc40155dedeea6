package rabbitmq

import "leat/commands"

// ExchangeSuffix distinguishes the channel of an exchange from that of a queue with the same name.
const ExchangeSuffix = ".exchange"

// Prefix returns what the channel names of a virtual host begin with.
func Prefix(vhost string) string {
	if vhost == "" || vhost == "/" {
		return ""
	}
	return vhost + "."
}

// BuiltIn returns the type of an exchange that every virtual host has, or "" for other names.
func BuiltIn(exchange string) string {
	return map[string]string{
		"amq.direct": commands.Direct, "amq.fanout": commands.Fanout, "amq.topic": commands.Topic,
		"amq.headers": commands.Headers, "amq.match": commands.Headers,
	}[exchange]
}
