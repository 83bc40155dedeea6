package alerts

import (
	"fmt"
	"slices"

	"leat/api"
)

// Unsuccessful describes the queues, points and outboxes whose attempts fail while none succeeds, and that have no alert which says so.
// They are not well, although the failures may end by themselves. check is as for Firing.
func (s *State) Unsuccessful(check string) (found []api.Finding) {
	for _, kind := range []struct {
		check string
		find  func(*State) []finding
	}{{"queues", unsuccessfulQueues}, {"readers", retryingPoints}, {"outboxes", unsuccessfulOutboxes}} {
		if check != "" && check != kind.check {
			continue
		}
		for _, f := range kind.find(s) {
			found = append(found, api.Finding{Labels: f.labels, Detail: f.detail, Fix: f.fix})
		}
	}
	return found
}

func unsuccessfulQueues(s *State) (found []finding) {
	aboutFailures := func(alert string) bool { return alert == "LeatAttemptsFail" || alert == "LeatMessagesKeepFailing" }
	for _, b := range s.Queues {
		if p := s.Progress[b.Queue]; p.Unsuccessful > 0 && !p.isFailing() && !slices.ContainsFunc(s.Expectations[b.Queue].Alerts, aboutFailures) {
			detail := fmt.Sprintf("queue %s is retrying %s, and no attempt is succeeding", b.Queue, s.formatMessageCount(p.Unsuccessful, "failed message"))
			found = append(found, finding{labels: queueLabels(&b), detail: detail, fix: failuresFix(&b)})
		}
	}
	return found
}

// retryingPoints names the oldest failure of a group. Its other partitions may go on, but nothing succeeds behind that message.
func retryingPoints(s *State) (found []finding) {
	for _, p := range s.Points {
		if len(p.Retrying) == 0 {
			continue
		}
		r := p.Retrying[0]
		detail := fmt.Sprintf("point %s of stream %s is retrying offset %d after %s", p.Name, p.Stream, r.Offset, pluralize(int64(r.Attempts), "failed attempt"))
		if r.Reason != "" {
			detail += ": " + r.Reason
		}
		found = append(found, finding{labels: pointLabels(&p), detail: detail, fix: shellCommand("point show", p.Stream, p.Name)})
	}
	return found
}

func unsuccessfulOutboxes(s *State) (found []finding) {
	for _, o := range s.Outboxes {
		if OutboxState(&o) == "ok" && hasFreshReport(&o) && (o.Report.Refused > 0 || o.Report.Failure != "") {
			found = append(found, describeWaitingRows(&o))
		}
	}
	return found
}
