package httpapi

import (
	"encoding/json"
	"slices"

	dto "github.com/prometheus/client_model/go"

	"leat/api/access"
	"leat/eventstore"
	"leat/queries"
)

func (s *server) may(c *call, need access.Right, channel string) bool {
	return s.Access.Check(c.identity, need, channel) == nil
}

// hideForeignMembers removes the members of a family that the caller may not read. The message that was asked for
// stays, so that the caller is refused if that one is foreign.
func (s *server) hideForeignMembers(c *call, family *queries.Lineage) {
	hidden := map[eventstore.MessageID]int{} // number of removed members from the origin down to a member
	var kept []queries.Member
	for _, m := range family.Members {
		hidden[m.ID] = hidden[m.ParentID]
		if m.ID != family.MessageID && !s.may(c, access.Read, m.Channel) {
			hidden[m.ID]++
			continue
		}
		m.Depth -= hidden[m.ID]
		m.Events = s.visibleEvents(c, m.Events)
		kept = append(kept, m)
	}
	family.Members = kept
}

// visibleEvents removes the events of channels that the caller may not read, and such channels as targets of redrives.
func (s *server) visibleEvents(c *call, events []queries.Event) []queries.Event {
	events = slices.DeleteFunc(slices.Clone(events), func(e queries.Event) bool { return !s.may(c, access.Read, e.Channel) })
	for i, e := range events {
		var data struct{ To string }
		if e.Kind == eventstore.MessageRedriven && json.Unmarshal(e.Data, &data) == nil && !s.may(c, access.Read, data.To) {
			events[i].Data = nil
		}
	}
	return events
}

// visibleMetrics removes the series of channels on which the caller has no right, and those of relays, mirrors and
// schedules, whose labels do not say to which channel they belong.
func (s *server) visibleMetrics(c *call, families []*dto.MetricFamily) []*dto.MetricFamily {
	foreign := func(label *dto.LabelPair) bool {
		switch label.GetName() {
		case "queue", "stream", "channel":
			return label.GetValue() == others || !s.may(c, access.OnChannel, label.GetValue())
		case "relay", "mirror", "schedule":
			return true
		default:
			return false
		}
	}
	return slices.DeleteFunc(families, func(f *dto.MetricFamily) bool {
		f.Metric = slices.DeleteFunc(f.GetMetric(), func(m *dto.Metric) bool { return slices.ContainsFunc(m.GetLabel(), foreign) })
		return len(f.GetMetric()) == 0
	})
}
