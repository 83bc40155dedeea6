package httpapi

import (
	"slices"

	"leat/api"
	"leat/api/access"
	"leat/queries"
)

// visibleErrorQueues explains why the queue of the request has no dead letters, as far as the caller may know.
func (s *server) visibleErrorQueues(c *call) ([]string, error) {
	names, err := s.Queries.ErrorQueues(c.ctx(), []string{c.nameParam()})
	return slices.DeleteFunc(names, func(name string) bool { return !s.hasRight(c, access.OnChannel, name) }), err
}

// errorQueuesOf leaves out the queues that the caller may not see, and a fix that names such a queue.
func (s *server) errorQueuesOf(c *call, found []queries.ErrorQueue) (list []api.ErrorQueue) {
	for _, queue := range found {
		if queue.Deleted != "" && !s.hasRight(c, access.OnChannel, queue.Deleted) {
			queue.Fix = ""
		}
		if s.hasRight(c, access.OnChannel, queue.Name) {
			list = append(list, api.ErrorQueue{Queue: queue.Name, Messages: queue.Messages, NotForwarded: queue.NotForwarded, Fix: queue.Fix})
		}
	}
	return list
}
