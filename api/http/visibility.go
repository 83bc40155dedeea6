package httpapi

import (
	"cmp"
	"encoding/json"
	"slices"

	dto "github.com/prometheus/client_model/go"

	"leat/api/access"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries"
)

func (s *server) hasRight(c *call, need access.Right, channel string) bool {
	return s.Access.Check(c.identity, need, channel) == nil
}

// hideUnreadableMessages removes the messages that the caller may not read from a lineage. The requested message stays, so
// that the later access check fails if it is unreadable.
func (s *server) hideUnreadableMessages(c *call, family *queries.Lineage) {
	hidden := map[domain.MessageID]int{} // for each message, the number of hidden ones among it and its ancestors
	var kept []queries.Member
	for _, m := range family.Members {
		hidden[m.ID] = hidden[m.ParentID]
		if m.ID != family.MessageID && !s.hasRight(c, access.Read, m.Channel) {
			hidden[m.ID]++
			continue
		}
		m.Depth -= hidden[m.ID]
		m.Events = s.visibleEvents(c, m.Events)
		kept = append(kept, m)
	}
	family.Members = kept
}

// visibleEvents removes the events of channels that the caller may not read. It also clears the data of redrive events
// whose target is such a channel.
func (s *server) visibleEvents(c *call, events []queries.Event) []queries.Event {
	unreadable := func(e queries.Event) bool { return !s.hasRight(c, access.Read, e.Channel) }
	if !slices.ContainsFunc(events, func(e queries.Event) bool { return e.Kind == eventstore.MessageRedriven || unreadable(e) }) {
		return events
	}
	events = slices.DeleteFunc(slices.Clone(events), unreadable)
	for i := range events {
		if events[i].Kind != eventstore.MessageRedriven {
			continue
		}
		var data struct{ To string }
		if json.Unmarshal(events[i].Data, &data) == nil && !s.hasRight(c, access.Read, data.To) {
			events[i].Data = nil
		}
	}
	return events
}

// publicMetricLabels are the metric labels that reveal no user-chosen names. A point's visibility is decided by its stream
// label.
var publicMetricLabels = []string{"action", "method", "point", "projection", "reason", "route", "state", "status", "task", "version", "work"}

// vhostsOf returns the virtual host that each channel records, or "".
func vhostsOf(channels []queries.ChannelStatus) map[string]string {
	vhosts := make(map[string]string, len(channels))
	for i := range channels {
		var attributes struct{ VHost string }
		_ = json.Unmarshal(channels[i].AMQP, &attributes) // ignore the error: most channels have no AMQP attributes
		vhosts[channels[i].Name] = attributes.VHost
	}
	return vhosts
}

// visibleMetrics keeps the series whose labels are all in publicMetricLabels or name a channel that the caller can see. That
// excludes relays, mirrors and schedules, whose labels do not identify their channel.
func (s *server) visibleMetrics(c *call, families []*dto.MetricFamily) []*dto.MetricFamily {
	vhosts := *cmp.Or(s.metrics.vhostByChannel.Load(), new(map[string]string))
	foreign := func(label *dto.LabelPair) bool {
		switch label.GetName() {
		case "queue", "stream", "exchange", "channel":
			if vhost, known := vhosts[label.GetValue()]; known {
				return !s.Access.Sees(c.identity, vhost, label.GetValue())
			}
			return label.GetValue() == overflowLabel || !s.hasRight(c, access.OnChannel, label.GetValue())
		default:
			return !slices.Contains(publicMetricLabels, label.GetName())
		}
	}
	return slices.DeleteFunc(families, func(f *dto.MetricFamily) bool {
		f.Metric = slices.DeleteFunc(f.GetMetric(), func(m *dto.Metric) bool { return slices.ContainsFunc(m.GetLabel(), foreign) })
		return len(f.GetMetric()) == 0
	})
}
