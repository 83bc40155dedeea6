package pubsub

import "leat/api"

// Part exposes part to tests: how many messages of the batch fit into one request.
func Part(batch []api.Message) int { return messagesPerRequest(batch) }
