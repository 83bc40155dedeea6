package cli

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/schollz/progressbar/v3"

	"leat/api"
	"leat/api/client"
	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/eventstore/supervise"
	"leat/eventstore/wire"
	"leat/queries"
)

// Limits on the messages and bytes in one publish request. The last message may take the batch over the byte limit.
const (
	archivedBatchMessages = 1000
	archivedBatchBytes    = 1 << 20
)

// archivedRepublish republishes messages from an archive. They are published as new messages rather than as copies,
// because a copy requires its original to be in the log.
type archivedRepublish struct {
	*call
	request       *api.RepublishRequest
	result        api.Republish
	target        api.Channel
	logComparison archive.Comparison
	foreignLogID  domain.LogID // the log of the archive, if that is known and is not the broker's
	addProgress   func(int)

	batch      []api.Message
	batchBytes int
	atBatch    resumePoint    // where a later run has to begin if the batch is not stored
	afterBatch resumePoint    // where it has to begin if the batch is stored
	inFlight   bool           // the batch has been sent, and the broker has not answered
	targetEnd  *domain.Offset // the end of the target without the batch, if it is a stream
}

// resumePoint is a place among the archived messages. Copies share their event, so only an offset tells them apart.
type resumePoint struct {
	position domain.Position
	offset   *domain.Offset // nil unless the source is a stream
}

func resumePointAfter(m *queries.PastMessage) resumePoint {
	after := resumePoint{position: m.Position}
	if m.ID == m.OriginID { // only copies share their event with further messages
		after.position++
	}
	if m.Offset != nil {
		after.offset = new(*m.Offset + 1)
	}
	return after
}

// flags returns the flags with which a run begins at p.
func (p resumePoint) flags() string {
	if p.offset == nil {
		return fmt.Sprintf("--from %d", p.position)
	}
	return fmt.Sprintf("--from %d --from-offset %d", p.position, *p.offset)
}

func (c *call) republishArchived(location string, request *api.RepublishRequest) error {
	filter, err := archivedMessageFilter(request)
	if err != nil {
		return usageErrorf(c.cmd, "--key: %v", err)
	}
	reader, err := openArchiveReader(c.cmd, location, (*archive.Reader).Check)
	if err != nil {
		return err
	}
	r := &archivedRepublish{call: c, request: request}
	if r.target, err = c.broker.Channel(c.ctx(), request.Target); err != nil {
		return err
	}
	if r.target.Stream != nil {
		r.targetEnd = new(r.target.Stream.End)
	}
	if r.logComparison, err = reader.Compare(c.ctx(), c.brokerLog()); err != nil {
		return err
	}
	if !r.logComparison.Same {
		if r.foreignLogID, err = reader.LogID(c.ctx()); err != nil {
			return err
		}
	}
	r.result = api.Republish{Source: request.Source, Target: request.Target, Rate: request.Rate, StartedAt: time.Now().UTC()}
	probe, _ := archive.SkipDamaged(c.ctx()) // damage matters only in the files that have the messages
	if err := reader.Read(probe, func(s *archive.Snapshot) error { return r.findGonePeriod(s, &filter) }); err != nil {
		return err
	}
	var done func()
	r.addProgress, done = showCounter("republish", progressbar.OptionShowIts())
	ctx, skipped := archive.SkipDamaged(c.ctx())
	if r.result.From, r.result.To, err = queries.OfArchive(reader).PastMessages(ctx, filter, r.add); err == nil {
		err = r.flush()
	}
	done()
	if refusal, ok := errors.AsType[*domain.Error](err); ok { // convert the error to the API problem that a broker would return
		err = &archiveRefusalError{api.NewProblem(refusal.Code, strings.TrimSpace(refusal.Field+" "+refusal.Message))}
	}
	if err != nil && r.atBatch.position > 0 && !request.DryRun {
		err = withInterruptionNote(err, r.progressLines()...)
		return fmt.Errorf("%d messages done (%s): %w", r.result.Messages, strings.Join(r.resumeLines(), "; "), err)
	} else if err != nil {
		return cmp.Or(skipped(), err)
	}
	err = r.report()
	if skipped() != nil {
		return fmt.Errorf("%w The messages there were left out", skipped())
	}
	return err
}

// progressLines says how far an interrupted republish has come, and how to go on.
func (r *archivedRepublish) progressLines() []string {
	done := pluralize(r.result.Messages, "message") + " republished"
	if r.result.Gone > 0 {
		done += fmt.Sprintf(", %d left out as erased or gone", r.result.Gone)
	}
	batch := "no batch was in flight"
	if r.inFlight {
		batch = batchInFlight + ": " + pluralize(len(r.batch), "message")
	}
	return append([]string{done, batch}, r.resumeLines()...)
}

// resumeLines says how to go on. A batch is stored whole or not at all, so the end of a target stream tells which it was.
func (r *archivedRepublish) resumeLines() []string {
	next := "go on with " + r.atBatch.flags()
	lines := []string{next}
	if r.inFlight && r.targetEnd == nil {
		lines = []string{next + ", which repeats the last batch if it was stored"}
	} else if r.inFlight {
		lines = []string{
			fmt.Sprintf("wait a minute, and then run leat channel show %s --field stream.end", terminalSafe(r.request.Target)),
			fmt.Sprintf("if it prints %d, %s", *r.targetEnd, next),
			fmt.Sprintf("if it prints %d, go on with %s", *r.targetEnd+domain.Offset(len(r.batch)), r.afterBatch.flags()),
			"this holds only if nothing else publishes to the stream",
		}
	}
	if r.atBatch.offset == nil {
		lines = append(lines, "messages that came to the source as one batch of copies may be repeated")
	}
	return lines
}

// publishedAtHeader has the time at which a message from another log was first published.
const publishedAtHeader = "leat-first-published-at"

// maxHeadersWithTime leaves room for a foreign cause and publishedAtHeader within the 32 KiB that a broker accepts.
const maxHeadersWithTime = 32<<10 - 256

// withPublishedAt adds publishedAtHeader to a message's headers, unless an earlier move has added it, or they have no room.
func withPublishedAt(headers json.RawMessage, at time.Time) json.RawMessage {
	members := map[string]json.RawMessage{}
	_ = json.Unmarshal(headers, &members) // stored headers are an object, or absent
	if members[publishedAtHeader] != nil || len(headers) > maxHeadersWithTime {
		return headers
	}
	members[publishedAtHeader], _ = json.Marshal(at.UTC())
	headers, _ = api.Marshal(members)
	return headers
}

func archivedMessageFilter(r *api.RepublishRequest) (f queries.PastFilter, err error) {
	f = queries.PastFilter{Channel: r.Source, From: r.From, To: r.To, FromOffset: r.FromOffset, ToOffset: r.ToOffset}
	if r.Since != nil {
		f.Since = *r.Since
	}
	if r.Until != nil {
		f.Until = *r.Until
	}
	if r.Key != nil {
		f.Pattern, err = eventstore.ParsePattern(*r.Key)
	}
	return f, err
}

// findGonePeriod sets GoneUntil if the filter reaches back before an archive that was begun after retention. Such an
// archive may still have all that is wanted of a stream, because retention keeps a stream's messages.
func (r *archivedRepublish) findGonePeriod(s *archive.Snapshot, f *queries.PastFilter) error {
	isEmpty := f.To > 0 && f.To < f.From
	if isEmpty || max(f.From, 1) >= s.First {
		return nil
	}
	source, err := s.Channel(f.Channel, s.Last)
	if err != nil || source.Declared >= s.First {
		return err
	}
	var complete bool
	err = s.Arrivals([]string{f.Channel}, 1, s.Last, func(first *wire.Event) (bool, error) {
		complete = first.Offset != nil && (*first.Offset == 0 || f.FromOffset != nil && *first.Offset <= *f.FromOffset)
		return false, nil
	})
	if err != nil || complete {
		return err
	}
	begin, err := s.FirstAt()
	if f.Since.Before(begin) {
		r.result.GoneUntil = new(begin.UTC())
	}
	return err
}

func (r *archivedRepublish) add(m *queries.PastMessage) error {
	if m.Gone || r.logComparison.Erased[m.OriginID] {
		r.result.Gone++
		return nil
	}
	if r.batchBytes+len(m.Payload) > archivedBatchBytes {
		if err := r.flush(); err != nil {
			return err
		}
	}
	message := api.Message{RoutingKey: m.RoutingKey, PayloadBase64: m.Payload, ContentType: m.ContentType, Headers: m.Headers}
	if r.target.Kind != spec.Stream && r.target.Mode != spec.FIFO { // streams and FIFO queues reject priorities
		message.Priority = m.Priority
		if r.target.Kind == spec.Queue && r.target.Policy != nil { // a queue caps a copy's priority, but refuses a publish above 9 and its maximum
			message.Priority = min(m.Priority, max(r.target.Policy.MaxPriority, 9))
		}
	}
	if r.target.Kind != spec.Stream {
		message.DeliverAt, message.ExpiresAt = m.DueAt, m.ExpiresAt
	}
	if r.logComparison.Same {
		message.CausedBy = []domain.MessageID{m.ID}
	} else if r.foreignLogID != "" {
		message.Headers = withForeignCause(m.Headers, r.foreignLogID, m.ID)
	}
	if !r.logComparison.Same {
		message.Headers = withPublishedAt(message.Headers, m.PublishedAt)
	}
	if len(r.batch) == 0 {
		r.atBatch = resumePoint{m.Position, m.Offset}
	}
	r.afterBatch = resumePointAfter(m)
	r.batch = append(r.batch, message)
	r.batchBytes = r.batchBytes + len(m.Payload) + len(m.Headers)
	if rate := r.request.Rate; len(r.batch) == archivedBatchMessages || rate > 0 && len(r.batch) >= rate/10 {
		return r.flush()
	}
	return nil
}

// keepTimesAhead leaves messages only a due time that is still ahead, and an expiry after it.
func keepTimesAhead(messages []api.Message, now time.Time) {
	for i := range messages {
		m := &messages[i]
		if m.DeliverAt == nil || !m.DeliverAt.After(now) {
			m.DeliverAt, m.ExpiresAt = nil, nil
		} else if m.ExpiresAt != nil && m.ExpiresAt.Sub(*m.DeliverAt) < time.Millisecond { // a broker would refuse it
			m.ExpiresAt = nil
		}
	}
}

// flush publishes the batch when the rate allows it.
func (r *archivedRepublish) flush() (err error) {
	if len(r.batch) == 0 {
		return nil
	}
	response := api.PublishResult{Messages: make([]api.Published, len(r.batch))}
	if !r.request.DryRun {
		if rate := time.Duration(r.request.Rate); rate > 0 {
			due := r.result.StartedAt.Add(time.Duration(r.result.Messages+r.result.Unroutable) * time.Second / rate)
			if !supervise.Sleep(r.ctx(), time.Until(due)) {
				return r.ctx().Err()
			}
		}
		keepTimesAhead(r.batch, time.Now())
		r.inFlight = true
		if response, err = r.broker.PublishBatch(r.ctx(), r.request.Target, client.Batch{Messages: r.batch}); err != nil {
			return err
		}
		r.inFlight = false
	}
	if len(response.Messages) != len(r.batch) {
		return errors.New("the broker has not answered for each message")
	}
	for i, m := range response.Messages {
		copies := int64(len(m.RoutedTo))
		if r.target.Kind != spec.Exchange || r.request.DryRun {
			copies++
		}
		if copies == 0 {
			r.result.Unroutable++
			continue
		}
		r.result.Messages++
		r.result.Copies += copies
		r.result.Bytes += int64(len(r.batch[i].PayloadBase64))
		r.result.Dead += int64(len(m.DeadLetteredIn))
		if m.DeadLettered {
			r.result.Dead++
		}
	}
	r.addProgress(len(r.batch))
	if last := response.Messages[len(r.batch)-1]; last.Offset != nil {
		r.targetEnd = new(*last.Offset + 1)
	}
	r.atBatch = r.afterBatch
	r.batch = r.batch[:0]
	r.batchBytes = 0
	return nil
}

func (r *archivedRepublish) report() error {
	result := r.result
	result.Done = 1
	result.Finished = true
	result.ChangedAt = time.Now().UTC()
	text := republishText(result)
	if !r.request.DryRun {
		text = fmt.Sprintf("%d messages of %s republished into %s from the archive%s", result.Messages, terminalSafe(result.Source), terminalSafe(result.Target), republishCountsText(result))
	}
	err := r.show(result, func(t *table) { t.row(text) })
	r.reportGonePeriod("archive", result.GoneUntil)
	if err == nil && !r.request.DryRun && result.Gone > 0 {
		return errSomeUnchanged
	}
	return err
}
