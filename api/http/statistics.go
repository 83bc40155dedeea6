package httpapi

import (
	"net/http"
	"time"

	"leat/api"
	"leat/eventstore/domain"
	"leat/queries"
)

const (
	defaultPositionWait = 5 * time.Second
	maxPositionWait     = time.Minute
)

// minPositionParameters adds the read-your-writes parameters, minPosition and wait, that all projection queries accept.
func minPositionParameters(more ...parameter) []parameter {
	return append(more,
		queryParameter[domain.Position]("minPosition", "wait until the response includes all events up to this position, which the response of a command has"),
		queryParameter[api.Duration]("wait", "how long to wait for minPosition, at most 1m; default 5s. After that the response is busy"))
}

// awaitMinPosition waits for minPosition, and returns the position of the projection.
func (s *server) awaitMinPosition(c *call, projection string) (domain.Position, error) {
	q := &c.query
	at := q.position("minPosition")
	timeout := q.duration("wait")
	if timeout > maxPositionWait {
		q.addError("wait", "must be at most 1m")
	}
	if q.err != nil {
		return 0, q.err
	}
	if timeout == 0 {
		timeout = defaultPositionWait
	}
	if at > 0 {
		s.Async.Wake()
	}
	return s.Queries.Arrive(c.ctx(), projection, at, timeout)
}

var getStatisticsDoc = operation{
	id: "getStatistics", cacheable: true, summary: "Get statistics of channels: counts, and the latencies to the first delivery and to the ack",
	description: "The statistics follow the log, usually within a second. position says how far they are.",
	query: minPositionParameters(
		queryParameter[string]("channel", "only this channel, which may be deleted"),
		queryParameter[time.Time]("from", "start of the statistics, at most 31 days before to, or 366 with a step of 24h or more; default: an hour before to"),
		queryParameter[time.Time]("to", "end of the statistics; default: now"),
		queryParameter[api.Duration]("step", "length of each interval, in whole minutes; default: one interval for the whole time"),
		queryParameter[bool]("total", "whether each interval has one row, for all selected channels together; such rows have no latencies; default false")),
	responses: okResponses[api.StatisticsList]("The statistics."),
}

func (s *server) getStatistics(c *call) error {
	q := &c.query
	f := queries.StatisticsFilter{Channel: q.nonEmptyText("channel"), From: q.time("from"), To: q.time("to"), Step: q.duration("step"), Total: q.boolean("total", false)}
	position, err := s.awaitMinPosition(c, "statistics")
	if err != nil {
		return err
	}
	found, f, err := s.Queries.Statistics(c.scanContext(), f)
	if err != nil {
		return err
	}
	list := api.StatisticsList{From: f.From, To: f.To, Step: api.Duration(f.Step), Position: position, Statistics: make([]api.Statistics, len(found))}
	for i := range found {
		list.Statistics[i] = statisticsOf(&found[i])
	}
	if list.Omitted, err = s.Queries.StatisticsOmissions(c.ctx(), f); err != nil {
		return err
	}
	return c.respond(http.StatusOK, list)
}

func statisticsOf(s *queries.Statistics) api.Statistics {
	return api.Statistics{
		Channel: s.Channel, From: s.From, To: s.To,
		Published: s.Published, Copied: s.Copied, Delivered: s.Delivered, Acked: s.Acked, Retried: s.Retried, LeaseExpired: s.LeaseExpired,
		Released: s.Released, DeadLettered: s.DeadLettered, Recovered: s.Recovered, Expired: s.Expired, Purged: s.Purged, Discarded: s.Discarded,
		Corrected: s.Corrected, Redriven: s.Redriven, Failed: s.Failed,
		Waiting: s.Waiting, Dead: s.Dead, FirstDelivery: latenciesOf(s.FirstDelivery), Ack: latenciesOf(s.Ack),
	}
}

func latenciesOf(l queries.Latencies) api.Latencies {
	return api.Latencies{
		Count: l.Count, P50: api.SecondsOf(l.P50), P90: api.SecondsOf(l.P90), P99: api.SecondsOf(l.P99), Max: api.SecondsOf(l.Max),
	}
}

var listConsumersDoc = operation{
	id: "listConsumers", cacheable: true, summary: "List consumers: the connected ones, and then all that took or settled messages; the most recent first",
	query: minPositionParameters(
		queryParameter[string]("channel", "only this channel"),
		queryParameter[int]("limit", "maximum number of items, 1 to 1000; default 100")),
	responses: okResponses[api.ConsumerList]("The consumers."),
}

func (s *server) listConsumers(c *call) error {
	channel := c.query.nonEmptyText("channel")
	limit := c.query.limit(queries.MaxLimit)
	position, err := s.awaitMinPosition(c, "consumers")
	if err != nil {
		return err
	}
	found, omitted, err := readRanking(s, c, channel, limit, s.Queries.Consumers)
	if err != nil {
		return err
	}
	list := api.ConsumerList{Position: position, Consumers: make([]api.ConsumerActivity, len(found)), Omitted: omitted}
	for i, a := range found {
		a.FirstSeen = a.FirstSeen.UTC()
		a.LastSeen = a.LastSeen.UTC()
		a.HeldSince = utcOrNil(a.HeldSince)
		for k := range a.Connections {
			one := &a.Connections[k]
			one.Since = one.Since.UTC()
			one.HeldSince = utcOrNil(one.HeldSince)
		}
		list.Consumers[i] = api.ConsumerActivity(a)
	}
	return c.respond(http.StatusOK, list)
}

var listFailuresDoc = operation{
	id: "listFailures", cacheable: true, summary: "List the routing keys whose messages failed, with the reasons; most failures first",
	query: minPositionParameters(
		queryParameter[string]("channel", "only this channel"),
		queryParameter[int]("limit", "maximum number of items, 1 to 1000; default 100")),
	responses: okResponses[api.FailureList]("The failures."),
}

func (s *server) listFailures(c *call) error {
	channel := c.query.nonEmptyText("channel")
	limit := c.query.limit(queries.MaxLimit)
	position, err := s.awaitMinPosition(c, "failures")
	if err != nil {
		return err
	}
	found, omitted, err := readRanking(s, c, channel, limit, s.Queries.Failures)
	if err != nil {
		return err
	}
	list := api.FailureList{Position: position, Failures: make([]api.Failure, len(found)), Omitted: omitted}
	for i, f := range found {
		f.FirstAt = f.FirstAt.UTC()
		f.LastAt = f.LastAt.UTC()
		list.Failures[i] = api.Failure(f)
	}
	return c.respond(http.StatusOK, list)
}
