package api

import (
	"time"

	"leat/eventstore/domain"
)

// ReconcileRequest asks whether each message of one channel has caused exactly one message in another.
type ReconcileRequest struct {
	Source     string          `json:"source" doc:"channel whose messages are checked; includes deleted channels that had the name"`
	Target     string          `json:"target" doc:"channel in which each of them should have caused a message"`
	Since      *time.Time      `json:"since,omitempty" doc:"only messages that came to the source at this time or later; default: the whole log. Their effects count whenever they came"`
	Until      *time.Time      `json:"until,omitempty" doc:"only messages that came before this time"`
	From       domain.Position `json:"from,omitempty" doc:"only messages that came at this position of the log or later"`
	To         domain.Position `json:"to,omitempty" doc:"only messages that came at this position or earlier"`
	Match      *Match          `json:"match,omitempty" doc:"only messages of the source that this filter selects, with a pattern or headers as for a replication point"`
	Within     *Duration       `json:"within,omitempty" doc:"an older message is due even if it is still under way, and an effect that took longer is late; default: no limit"`
	AtLeastOne bool            `json:"atLeastOne,omitempty" doc:"more than one effect is no difference"`
	Via        []string        `json:"via,omitempty" maxItems:"1000" doc:"the only channels to follow between source and target; default: all"`
	Direct     bool            `json:"direct,omitempty" doc:"follow no channel between source and target"`
	Cursor     string          `json:"cursor,omitempty" doc:"nextCursor of the page before, whose other fields must be repeated"`
}

// Reconciliation is a page of the response to a ReconcileRequest. Its counts and lists cover only this page.
type Reconciliation struct {
	Missing  []ReconciledMessage `json:"missing" nullable:"false" doc:"messages that are due, and have had no effect"`
	Repeated []ReconciledMessage `json:"repeated" nullable:"false" doc:"messages that have had more than one effect"`
	Late     []ReconciledMessage `json:"late" nullable:"false" doc:"other messages whose first effect took longer than within"`

	Messages  int64             `json:"messages" doc:"messages that were checked; each is in one of the three lists, or in one of the other counts"`
	Matched   int64             `json:"matched" doc:"they have had their effect"`
	UnderWay  int64             `json:"underWay" doc:"no effect yet: the message, or one that it led to, is still in a queue, or ahead of a replication point of its stream"`
	Dead      int64             `json:"dead" doc:"no effect: the message, or one that it led to, became a dead letter or was parked"`
	Expired   int64             `json:"expired" doc:"no effect: it expired"`
	Cancelled int64             `json:"cancelled" doc:"no effect: it was cancelled, purged, erased while it waited, or deleted with its channel"`
	Recalled  int64             `json:"recalled,omitempty" doc:"a recall has run it again. Its last run is checked instead: as a message of its own or, if that is outside the period, under its id"`
	Withdrawn int64             `json:"withdrawn,omitempty" doc:"it has had an effect, but that was cancelled or purged, or has expired"`
	Undecided int64             `json:"undecided" doc:"its effect may wait in an outbox, or it has stopped in a channel that the user may not read, has too many descendants, or the filter cannot be tested, because it is erased or its headers have left the log"`
	Apart     []ReconciledApart `json:"apart" nullable:"false" doc:"the counts from underWay on, by the channel in which the messages have stopped"`

	AwaitingOutbox int64              `json:"awaitingOutbox,omitempty" doc:"those of the undecided messages that have finished after the time up to which an outbox has reported everything as forwarded"`
	Outboxes       []ReconciledOutbox `json:"outboxes,omitempty" nullable:"false" doc:"the outboxes that may have their effects and, if messages are missing, those that have never reported"`

	From         domain.Position `json:"from" doc:"first position of the period"`
	To           domain.Position `json:"to" doc:"last position of the period that is judged; less than from if there is none"`
	Reached      domain.Position `json:"reached" doc:"the pages so far cover the period up to this position"`
	Dropped      bool            `json:"dropped" doc:"the period would begin before from, but retention has dropped those events"`
	AsOf         time.Time       `json:"asOf" doc:"all pages judge the log as it was at this time"`
	AsOfPosition domain.Position `json:"asOfPosition" doc:"and at this position"`
	Behind       string          `json:"behind,omitempty" enum:"transaction,projection" doc:"why later events are not judged: a transaction is open, or the projection causes is far behind"`
	NextCursor   string          `json:"nextCursor,omitempty" doc:"absent on the last page; a page before that may have no messages"`
}

// ReconciledMessage is a message that did not cause exactly one message in the target channel in time.
type ReconciledMessage struct {
	MessageID   domain.MessageID   `json:"messageId"`
	PublishedAt time.Time          `json:"publishedAt" doc:"for a copy, when the copy was made"`
	State       string             `json:"state" doc:"as in GET /v1/messages/{id}, except that waiting stands for ready, delayed and inFlight, and streamed also for trimmed"`
	Effects     []domain.MessageID `json:"effects,omitempty" nullable:"false" doc:"the first 10 messages that it has caused in the target"`
	Took        Duration           `json:"took,omitempty" doc:"time until the first of them"`
}

// ReconciledApart counts the messages that are neither matched nor discrepancies, such as dead or expired ones.
type ReconciledApart struct {
	Reason   string `json:"reason" enum:"underWay,dead,expired,cancelled,recalled,withdrawn,undecided"`
	Channel  string `json:"channel,omitempty" doc:"where the messages, or those that they led to, have stopped; absent if they are undecided"`
	Messages int64  `json:"messages"`
}

// ReconciledOutbox is an outbox that may have effects which a reconciliation lacks.
type ReconciledOutbox struct {
	Name           string     `json:"name,omitempty" doc:"absent for the outboxes whose streams the user may not read"`
	Reported       bool       `json:"reported" doc:"false: it has never reported, so it makes no message undecided"`
	ForwardedUntil *time.Time `json:"forwardedUntil,omitempty" doc:"every row that was written before this time has left it; absent if that is not known"`
	Messages       int64      `json:"messages" doc:"undecided messages whose effects it may have"`
}
