package alerts

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"leat/commands/rabbitmq"
	"leat/eventstore"
	"leat/eventstore/spec"
	"leat/queries"
)

// Expectation says what is normal for a channel.
type Expectation struct {
	Alerts []string
	Wait   time.Duration // replaces the thresholds of the rules about waiting messages; 0: it does not
}

// ReadExpectations returns the expectations by channel: its own, combined with those of all patterns that match its name.
func ReadExpectations(ctx context.Context, q *queries.Queries) (map[string]Expectation, error) {
	channels, vhosts, err := q.Expectations(ctx)
	if err != nil {
		return nil, err
	}
	patterns := compilePatterns(vhosts)
	all := make(map[string]Expectation, len(channels))
	for _, c := range channels {
		channel := cmp.Or(c.Channel, rabbitmq.Prefix(c.VHost)+rabbitmq.DefaultExchange)
		matched := matchPatterns(patterns[c.VHost], rabbitmq.AddressOf(c.VHost, channel, c.Kind == spec.Exchange))
		other := all[channel] // a channel may have the name of a default exchange
		names := slices.Concat(c.Alerts, matched.Alerts, other.Alerts)
		slices.Sort(names)
		all[channel] = Expectation{Alerts: slices.Compact(names), Wait: cmp.Or(c.Wait, matched.Wait, other.Wait)}
	}
	return all, nil
}

// unroutableAlert is the only alert about exchanges.
const unroutableAlert = "LeatUnroutable"

// matchPatterns combines the patterns that match a name. A queue and an exchange may share that, and each gets only what concerns it.
func matchPatterns(patterns []pattern, at rabbitmq.Address) (matched Expectation) {
	for _, p := range patterns {
		if !p.matches(at.Name) {
			continue
		}
		for _, alert := range p.ExpectedAlerts {
			if at.Exchange == (alert == unroutableAlert) {
				matched.Alerts = append(matched.Alerts, alert)
			}
		}
		if !at.Exchange {
			matched.Wait = max(matched.Wait, time.Duration(p.ExpectedWait))
		}
	}
	return matched
}

type pattern struct {
	spec.VHostExpectation
	matches rabbitmq.Pattern
}

func compilePatterns(vhosts []queries.VHost) map[string][]pattern {
	patterns := map[string][]pattern{}
	for _, v := range vhosts {
		for _, e := range v.Expectations {
			matches, _ := rabbitmq.Compile(e.Pattern) // validated when stored; an invalid pattern would match nothing
			patterns[v.Name] = append(patterns[v.Name], pattern{e, matches})
		}
	}
	return patterns
}

// waitThreshold returns the wait above which a channel has a finding. Up to a longer expectedWait, that finding is an expected one.
func (s *State) waitThreshold(channel string, usual time.Duration) time.Duration {
	return min(usual, cmp.Or(s.Expectations[channel].Wait, usual))
}

// pointThreshold is like waitThreshold, but a point's own expectedWait comes before that of its stream.
func (s *State) pointThreshold(p *eventstore.Point, usual time.Duration) time.Duration {
	return min(usual, cmp.Or(p.ExpectedWait, s.waitThreshold(p.Stream, usual)))
}

type pointName struct{ stream, point string }

// ownWait returns the expectedWait of the point that a finding is about, or 0.
func (s *State) ownWait(f *finding) time.Duration {
	if s.pointWaits == nil {
		s.pointWaits = map[pointName]time.Duration{}
		for _, p := range s.Points {
			s.pointWaits[pointName{p.Stream, p.Name}] = p.ExpectedWait
		}
	}
	return s.pointWaits[pointName{f.labels["stream"], f.labels["point"]}]
}

// expectedWait returns the expectedWait that governs a finding, or 0.
func (s *State) expectedWait(rule *Rule, f *finding) time.Duration {
	if !rule.measuresWait {
		return 0
	}
	return cmp.Or(s.ownWait(f), s.Expectations[f.labels[rule.channelLabel]].Wait)
}

// isExpected reports whether the channel of a finding has declared it normal.
func (s *State) isExpected(rule *Rule, f *finding) bool {
	if wait := s.expectedWait(rule, f); wait > 0 && f.magnitude <= wait.Seconds() {
		return true
	}
	return slices.Contains(s.Expectations[f.labels[rule.channelLabel]].Alerts, rule.Name)
}

// waitRemark completes the detail of a finding that an expectedWait governs.
func (s *State) waitRemark(rule *Rule, f *finding) string {
	wait := s.expectedWait(rule, f)
	if wait == 0 {
		return ""
	}
	return "; messages may wait for " + formatDuration(wait)
}

// OnlyExpected returns the alerts about one kind of channel that have findings, all of which are expected.
func (s *State) OnlyExpected(kind string) (names []string) {
	for _, rule := range Rules {
		if rule.channelLabel != kind {
			continue
		}
		found := rule.find(s)
		if len(found) > 0 && !slices.ContainsFunc(found, func(f finding) bool { return !s.isExpected(&rule, &f) }) {
			names = append(names, rule.Name)
		}
	}
	return names
}

// waitsTooLongExpr returns the PromQL condition that a gauge in seconds exceeds the channel's expectedWait, or else the usual threshold.
func waitsTooLongExpr(kind, labels, gauge string, usual time.Duration) string {
	expected := fmt.Sprintf("max by (%s) (leat_%[1]s_expected_wait_seconds)", kind)
	return fmt.Sprintf("max by (%s) (leat_%s) > on (%s) group_left () %s", labels, gauge, kind, expected) +
		fmt.Sprintf("\nor %s unless on (%s) %s", exceedsExpr(labels, gauge, usual), kind, expected)
}

// pointWaitsTooLongExpr is like waitsTooLongExpr, but a point's own expectedWait comes before that of its stream.
func pointWaitsTooLongExpr(gauge string, usual time.Duration) string {
	const own = "max by (stream, point) (leat_stream_point_expected_wait_seconds)"
	return fmt.Sprintf("max by (stream, point) (leat_%s) > %s", gauge, own) +
		fmt.Sprintf("\nor (%s)\nunless %s", waitsTooLongExpr("stream", "stream, point", gauge, usual), own)
}

// PromQL returns the rule's whole condition. The gauges of expectations exist only for channels that have some.
func (r *Rule) PromQL() string {
	if r.channelLabel == "" {
		return r.Expr
	}
	return fmt.Sprintf("(%s)\nunless on (%s) leat_%[2]s_alert_expected{alert=%[3]q}", r.Expr, r.channelLabel, r.Name)
}
