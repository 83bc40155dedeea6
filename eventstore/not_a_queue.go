package eventstore

// NoQueue is the error for a channel that is not a queue. It says what to use instead.
func NoQueue(name, kind string) *Error {
	switch kind {
	case "stream":
		return NewError(ChannelNotFound,
			"There is no queue %q: it is a stream. Subscribe to it (/v1/streams/%s/subscribe, leat tail) instead.", name, name)
	case "exchange":
		return NewError(ChannelNotFound, "There is no queue %q: it is an exchange, which stores nothing. Link it to a queue (leat link declare), and use that.", name)
	default:
		return NewError(ChannelNotFound, "There is no queue %q: it is a channel of kind %s.", name, kind)
	}
}
