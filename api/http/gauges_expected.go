package httpapi

import (
	"github.com/prometheus/client_golang/prometheus"

	"leat/api/internal/alerts"
	"leat/eventstore"
	"leat/eventstore/spec"
	"leat/queries"
)

// addExpectations adds the gauges by which the alert rules honor expectedAlerts and expectedWait.
//
// What lies beyond the cardinality limit shares one series. An alert is expected there if all findings behind that series are.
func (r *gaugeSamples) addExpectations(state *alerts.State, channels []queries.ChannelStatus) {
	others := *state
	labelled := map[string]bool{} // the channels that a series names

	queues := min(len(state.Queues), maxSeriesPerMetric)
	others.Queues = state.Queues[queues:]
	for _, b := range state.Queues[:queues] {
		labelled[b.Queue] = true
	}
	points := min(len(state.Points), maxSeriesPerMetric)
	others.Points = state.Points[points:]
	for _, p := range state.Points[:points] {
		labelled[p.Stream] = true
		r.addPointExpectation(&p)
	}
	schedules := min(len(state.Schedules), maxSeriesPerMetric)
	others.Schedules = state.Schedules[schedules:]
	for _, s := range state.Schedules[:schedules] {
		labelled[state.ExpiredIn(&s)] = true
		labelled[state.BlockedIn(&s)] = true
	}
	exchanges := min(len(state.Exchanges), maxSeriesPerMetric)
	others.Exchanges = state.Exchanges[exchanges:]
	for _, x := range state.Exchanges[:exchanges] {
		r.addExpectation(spec.Exchange, x.Exchange, state.Expectations[x.Exchange])
	}

	for _, c := range channels {
		if labelled[c.Name] {
			r.addExpectation(c.Kind, c.Name, state.Expectations[c.Name])
		}
	}
	for _, kind := range []string{spec.Queue, spec.Stream, spec.Exchange} {
		r.addExpectation(kind, overflowLabel, alerts.Expectation{Alerts: others.OnlyExpected(kind)})
	}
}

func (r *gaugeSamples) addExpectation(kind, channel string, e alerts.Expectation) {
	for _, alert := range e.Alerts {
		desc := prometheus.NewDesc("leat_"+kind+"_alert_expected", "1: the alert is expected here, and does not fire. Absent otherwise.", []string{kind, "alert"}, nil)
		r.metrics = append(r.metrics, prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, 1, channel, alert))
	}
	if e.Wait > 0 {
		desc := prometheus.NewDesc("leat_"+kind+"_expected_wait_seconds", "How long messages may wait before an alert fires. Absent without an expectedWait.", []string{kind}, nil)
		r.metrics = append(r.metrics, prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, e.Wait.Seconds(), channel))
	}
}

func (r *gaugeSamples) addPointExpectation(p *eventstore.Point) {
	if p.ExpectedWait == 0 {
		return
	}
	const help = "How long messages may wait for the replication point before an alert fires. Absent without an expectedWait of its own."
	desc := prometheus.NewDesc("leat_stream_point_expected_wait_seconds", help, []string{"stream", "point"}, nil)
	r.metrics = append(r.metrics, prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, p.ExpectedWait.Seconds(), p.Stream, p.Name))
}
